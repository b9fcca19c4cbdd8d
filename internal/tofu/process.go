package tofu

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// runVariable has the ID of the run in the environment of OpenTofu.
const runVariable = "TF_HOSTS_RUN_ID="

// FindProcess returns the PID of the OpenTofu of a run, or 0 if there is none. Its executable is engine, or has the
// name of OpenTofu, since engine may be a wrapper.
func FindProcess(runID, engine string) (int, error) {
	programs, err := programsWith(runVariable + runID)
	if err != nil {
		return 0, fmt.Errorf("looking for a running tofu: %w", err)
	}
	for _, pid := range slices.Sorted(maps.Keys(programs)) {
		name := strings.TrimPrefix(filepath.Base(programs[pid]), ".")   // Nix wraps programs as .NAME-wrapped
		if programs[pid] == engine || strings.HasPrefix(name, "tofu") { // not a provisioner or a plugin
			return pid, nil
		}
	}
	return 0, nil
}

// Interrupt asks OpenTofu to store its state and exit, unless its output in logs shows that it is already doing that.
// After a second interrupt it would stop at once, and forget the changes that are under way.
func Interrupt(pid int, logs string) error {
	if isStopping(logs) {
		return nil
	}
	if err := syscall.Kill(pid, syscall.SIGINT); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("interrupting tofu (pid %d): %w", pid, err)
	}
	return nil
}

// stopping is OpenTofu's answer to a signal, as text or as JSON. Lines of provisioners begin with an address.
var stopping = regexp.MustCompile(`(?m)(^|"@message":"\\n)Interrupt received\.`)

func isStopping(logs string) bool {
	names, _ := fs.Glob(os.DirFS(logs), "*"+stdoutSuffix) // the pattern is valid
	return slices.ContainsFunc(names, func(name string) bool {
		text, err := os.ReadFile(filepath.Join(logs, name))
		return err == nil && stopping.Match(text)
	})
}
