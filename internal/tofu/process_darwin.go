package tofu

import (
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// programsWith returns the programs of this user's processes that have a variable (NAME=VALUE), by their PIDs.
func programsWith(variable string) (map[int]string, error) {
	all, err := unix.SysctlKinfoProcSlice("kern.proc.uid", os.Geteuid())
	if err != nil {
		return nil, err
	}
	found := map[int]string{}
	for _, p := range all {
		// Four bytes for the number of arguments come first, then the program, the arguments and the variables.
		raw, err := unix.SysctlRaw("kern.procargs2", int(p.Proc.P_pid))
		if err != nil || len(raw) < 4 {
			continue // it has ended
		}
		if words := strings.Split(string(raw[4:]), "\x00"); slices.Contains(words, variable) {
			found[int(p.Proc.P_pid)] = words[0]
		}
	}
	return found, nil
}
