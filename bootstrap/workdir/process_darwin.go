package workdir

import (
	"fmt"
	"os/exec"
	"regexp"

	"golang.org/x/sys/unix"
)

// lookUp sets the fields that identify the machine, its boot and this process.
func (r *Run) lookUp() (err error) {
	r.PIDNamespace = "darwin" // macOS has only one
	// Without a machine ID, a run still counts as alive after a restart of the machine.
	hardware, _ := exec.Command("ioreg", "-rd1", "-c", "IOPlatformExpertDevice").Output()
	if id := regexp.MustCompile(`"IOPlatformUUID" = "(.+)"`).FindSubmatch(hardware); id != nil {
		r.MachineID = string(id[1])
	}
	// kern.boottime would change when the clock is set.
	if r.BootID, err = unix.Sysctl("kern.bootsessionuuid"); err != nil {
		return fmt.Errorf("reading kern.bootsessionuuid: %w", err)
	}
	r.StartTime, _, err = startOf(r.PID)
	return err
}

// startOf returns when a process started, and whether it has ended and only waits to be reaped.
func startOf(pid int) (start uint64, ended bool, err error) {
	info, err := unix.SysctlKinfoProc("kern.proc.pid", pid)
	if err != nil {
		return 0, false, fmt.Errorf("reading the start time of a process: %w", err)
	}
	const zombie = 5 // SZOMB in sys/proc.h
	return uint64(info.Proc.P_starttime.Nano()), info.Proc.P_stat == zombie, nil
}
