package workdir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/internal/tofu"
)

// Run identifies a run. It is stored in the lock of the state, in the ledger, in the lock file
// of the working directory and in the directory of the run, so that a later run can find out
// whether the process is dead.
type Run struct {
	RunID     string `json:"run_id"`
	MachineID string `json:"machine_id"`
	BootID    string `json:"boot_id"`
	// PIDNamespace differs between containers on one kernel: a PID is only meaningful in its
	// own namespace.
	PIDNamespace string `json:"pid_namespace,omitempty"`
	PID          int    `json:"pid"`
	// StartTime is the start of the process: on Linux in clock ticks after boot, as in
	// /proc/PID/stat. The kernel reuses PIDs.
	StartTime uint64 `json:"start_time"`
}

// ThisRun identifies this process as a run.
func ThisRun(id string) (Run, error) {
	run := Run{RunID: id, PID: os.Getpid()}
	if err := run.lookUp(); err != nil {
		return run, fmt.Errorf("identifying this run: %w", err)
	}
	return run, nil
}

// Encode returns the JSON form, as it is stored in the Info of a lock.
func (r Run) Encode() string {
	b, err := json.Marshal(r)
	if err != nil { // a struct of strings and numbers always marshals
		return ""
	}
	return string(b)
}

// sees reports whether the processes of other are visible from the process of r.
func (r Run) sees(other Run) bool {
	return r.BootID != "" && r.BootID == other.BootID && r.PIDNamespace != "" && r.PIDNamespace == other.PIDNamespace
}

// WhyAlive returns why other may still be running, or "" if its processes are provably dead.
// Set recorded if other comes from the records of this working directory, whose lock r holds,
// and not from a server.
//
// A different boot ID alone proves nothing: cloned machines have the same machine ID and host
// name, and each has its own boot ID. Only a run that was started from this working directory is
// known to be from an earlier boot of this machine.
func (r Run) WhyAlive(other Run, recorded bool) string {
	switch {
	case r.sees(other):
		if recorded && other.PID == r.PID && other.StartTime == r.StartTime {
			return "" // an earlier run in this process
		}
		pid, err := other.process()
		switch {
		case err != nil:
			return err.Error()
		case pid != 0:
			return fmt.Sprintf("its run is still running (pid %d)", pid)
		}
		return ""
	case r.BootID != "" && r.BootID == other.BootID:
		return "its run was started in another container, so tf-hosts cannot check whether it has ended"
	case recorded && other.BootID != "" && other.MachineID != "" && other.MachineID == r.MachineID:
		return ""
	}
	return "its run may have been started on another machine"
}

// process returns the PID of the run, or of its tofu, which can outlive it; 0 if both are gone.
// The run must be visible from here.
func (r Run) process() (int, error) {
	start, ended, err := startOf(r.PID)
	switch {
	case err == nil:
		if start == r.StartTime && !ended {
			return r.PID, nil
		}
	case !errors.Is(syscall.Kill(r.PID, 0), syscall.ESRCH): // hidden by the mount option hidepid
		return r.PID, nil
	}
	return FindTofu(r.RunID, "")
}

// FindTofu returns the PID of the tofu that an earlier run started, or 0 if it has ended. It
// recognises the process by its directory, which is named after the run, and by its executable:
// engine, or one with the name of an engine, since engine may be a wrapper that executes another.
func FindTofu(runID, engine string) (int, error) {
	processes, err := processesIn(runID)
	if err != nil {
		return 0, fmt.Errorf("looking for a running tofu: %w", err)
	}
	for _, p := range processes {
		if engine != "" && p.program == engine || tofu.IsEngine(p.program) { // not a provisioner or a plugin
			return p.pid, nil
		}
	}
	return 0, nil
}

// process is a running program.
type process struct {
	pid     int
	program string
}

// runFile holds, in the directory of a run, the identity of the run.
const runFile = "run.json"

func (d *Dir) identify() error {
	if err := os.WriteFile(filepath.Join(d.RunPath, runFile), []byte(d.Run.Encode()), 0o600); err != nil {
		return fmt.Errorf("identifying this run: %w", err)
	}
	return nil
}

func readRun(path string) (run Run, ok bool) {
	b, err := os.ReadFile(filepath.Join(path, runFile))
	return run, err == nil && json.Unmarshal(b, &run) == nil
}

// runsKept is how long the directory of a run is kept.
const runsKept = 14 * 24 * time.Hour

// Sweep removes what old and dead runs left behind. A writing run must have copied their
// states into the journal before.
func (d *Dir) Sweep() error {
	return errors.Join(d.sweepInits(), d.sweepRuns()) // sweepInits comes first, because it reads the directories of the runs
}

// sweepRuns removes the directories of old runs, except those of runs that are alive or that
// have a state that is not in the journal yet.
func (d *Dir) sweepRuns() error {
	entries, err := os.ReadDir(filepath.Join(d.Path, "runs"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing old runs: %w", err)
	}
	for _, e := range entries {
		stamp, _, _ := strings.Cut(e.Name(), "-")
		started, err := time.Parse(runStamp, stamp)
		if err != nil || d.Started.Sub(started) < runsKept {
			continue
		}
		path := runPath(d.Path, e.Name())
		if _, err := os.Stat(filepath.Join(path, ErroredState)); err == nil {
			continue
		}
		if run, ok := readRun(path); ok && d.Run.sees(run) && d.Run.WhyAlive(run, false) != "" {
			continue
		}
		if err := os.RemoveAll(path); err != nil {
			return fmt.Errorf("removing old runs: %w", err)
		}
	}
	return nil
}

// tempInit begins the name of an unfinished init. The ID of the run follows.
const tempInit = ".tmp-"

// TempInit creates the directory in which an init is prepared until it is renamed.
func (d *Dir) TempInit() (string, error) {
	return os.MkdirTemp(Inits(d.Path), tempInit+d.Run.RunID+"-")
}

// sweepInits removes the unfinished inits of dead runs, and old ones that name no run.
func (d *Dir) sweepInits() error {
	entries, err := os.ReadDir(Inits(d.Path))
	if err != nil {
		return fmt.Errorf("removing unfinished inits: %w", err)
	}
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") || !d.isAbandoned(e) {
			continue
		}
		if err := os.RemoveAll(filepath.Join(Inits(d.Path), e.Name())); err != nil {
			return fmt.Errorf("removing unfinished inits: %w", err)
		}
	}
	return nil
}

func (d *Dir) isAbandoned(e fs.DirEntry) bool {
	if id, ok := strings.CutPrefix(e.Name(), tempInit); ok {
		if end := strings.LastIndexByte(id, '-'); end > 0 {
			if run, ok := readRun(runPath(d.Path, id[:end])); ok && d.Run.WhyAlive(run, false) == "" {
				return true
			}
		}
	}
	info, err := e.Info()
	return err == nil && d.Started.Sub(info.ModTime()) >= runsKept
}
