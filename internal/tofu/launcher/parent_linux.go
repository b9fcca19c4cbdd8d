package launcher

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// outliveParent gives this process its own process group, and lets it continue when its parent dies.
func outliveParent() error {
	runtime.LockOSThread() // the setting belongs to the thread that calls exec
	// terraform-exec has already created the group.
	return os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_PDEATHSIG, 0, 0, 0, 0))
}
