package launcher

import (
	"os"

	"golang.org/x/sys/unix"
)

// outliveParent gives this process its own process group, and lets it continue when its parent dies.
func outliveParent() error { return os.NewSyscallError("setpgid", unix.Setpgid(0, 0)) }
