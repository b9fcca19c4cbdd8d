package workdir

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// lookUp sets the fields that identify the machine, its boot and this process.
func (r *Run) lookUp() error {
	for path, to := range map[string]*string{
		"/etc/machine-id":                 &r.MachineID,
		"/proc/sys/kernel/random/boot_id": &r.BootID,
	} {
		b, err := os.ReadFile(path)
		if err != nil && !os.IsNotExist(err) {
			return err
		}
		*to = strings.TrimSpace(string(b))
	}
	stat, err := os.ReadFile("/proc/self/stat")
	if err != nil {
		return err
	}
	if r.StartTime, _, err = parseStat(string(stat)); err != nil {
		return err
	}
	// In a container that shows the /proc of its host, other processes cannot be looked up by
	// their PID.
	if strings.HasPrefix(string(stat), strconv.Itoa(r.PID)+" ") {
		r.PIDNamespace, err = os.Readlink("/proc/self/ns/pid")
	}
	return err
}

// startOf returns when a process started, and whether it has ended and only waits to be reaped.
func startOf(pid int) (start uint64, ended bool, err error) {
	stat, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return 0, false, err
	}
	return parseStat(string(stat))
}

// parseStat returns fields 22 and 3 of /proc/PID/stat: the start time, and whether the process is a
// zombie. Field 2, the name of the program, may contain spaces and parentheses, so the fields are
// counted from the last ")".
func parseStat(stat string) (start uint64, zombie bool, err error) {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:]) // from field 3 on
	const started = 22 - 3
	if len(fields) <= started {
		return 0, false, fmt.Errorf("reading the start time of a process: only %d fields", len(fields))
	}
	if start, err = strconv.ParseUint(fields[started], 10, 64); err != nil {
		return 0, false, fmt.Errorf("reading the start time of a process: %w", err)
	}
	return start, fields[0] == "Z" || fields[0] == "X", nil
}
