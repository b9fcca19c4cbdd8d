package tofu

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// outliveParent gives this process its own process group, and lets it continue when its parent dies.
func outliveParent() error {
	runtime.LockOSThread() // the setting belongs to the thread that calls exec
	// terraform-exec has already created the group.
	return os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_PDEATHSIG, 0, 0, 0, 0))
}

// programsWith returns the programs of this user's processes that have a variable (NAME=VALUE), by their PIDs.
func programsWith(variable string) (map[int]string, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	found := map[int]string{}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		env, _ := os.ReadFile(filepath.Join("/proc", e.Name(), "environ")) // it has ended, or belongs to another user
		if !slices.Contains(strings.Split(string(env), "\x00"), variable) {
			continue
		}
		if program, err := os.Readlink(filepath.Join("/proc", e.Name(), "exe")); err == nil {
			found[pid] = strings.TrimSuffix(program, " (deleted)") // it may have been upgraded meanwhile
		}
	}
	return found, nil
}
