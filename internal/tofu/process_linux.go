package tofu

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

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
