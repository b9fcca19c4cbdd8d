package workdir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/gofrs/flock"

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
	// Job is the address of the CI job, or "".
	Job string `json:"job,omitempty"`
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
	b, _ := json.Marshal(r) // a struct of strings and numbers always marshals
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
	return tofu.FindProcess(r.RunID, "")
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

// Spool is a directory in the directory of a run, for secrets that must not outlive the run.
const Spool = "spool"

// secretFile matches the other files of a run that can contain sensitive values: the output of OpenTofu, and the copies
// of the user's configuration.
var secretFile = regexp.MustCompile(`\.(stdout|stderr|jsonl|(tf|tofu|tfvars)(\.json)?)$`)

// removeSecrets removes the secrets from the directory of a run. Spool goes last, so that Sweep finishes an interrupted call.
func removeSecrets(run string) error {
	err := filepath.WalkDir(run, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() && secretFile.MatchString(path) {
			err = os.Remove(path)
		}
		if errors.Is(err, fs.ErrNotExist) { // another run does the same
			return nil
		}
		return err
	})
	if err = errors.Join(err, os.RemoveAll(filepath.Join(run, Spool))); err != nil {
		return fmt.Errorf("removing the secrets of a run: %w", err)
	}
	return nil
}

// hasEnded reports whether the run with this directory has ended.
func (d *Dir) hasEnded(path string) bool {
	if run, ok := readRun(path); ok && d.Run.sees(run) {
		return d.Run.WhyAlive(run, false) == ""
	}
	alive := flock.New(filepath.Join(path, runFile))
	defer alive.Close()
	free, err := alive.TryRLock()
	return err == nil && free
}

// runsKept is how long the directory of a run is kept.
const runsKept = 14 * 24 * time.Hour

// Sweep removes the directories of old runs, except those of runs that are alive or that
// have a state that is not in the journal yet.
func (d *Dir) Sweep() error {
	entries, err := os.ReadDir(filepath.Join(d.Path, "runs"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing old runs: %w", err)
	}
	for _, e := range entries {
		path := RunPath(d.Path, e.Name())
		if exists(filepath.Join(path, Spool)) && d.hasEnded(path) {
			if err := removeSecrets(path); err != nil {
				return err
			}
		}
		stamp, _, _ := strings.Cut(e.Name(), "-")
		started, err := time.Parse(runStamp, stamp)
		if err != nil || d.Started.Sub(started) < runsKept {
			continue
		}
		if exists(filepath.Join(path, ErroredState)) || exists(filepath.Join(path, applyFile)) {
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
