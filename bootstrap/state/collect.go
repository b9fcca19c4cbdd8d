package state

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// collect copies the states that earlier runs left outside of the journal into it. Those runs have
// ended, since this one holds the lock of the working directory.
func (r *records) collect() error {
	if err := r.collectLinked(); err != nil {
		return err
	}
	paths, err := unstored(r.dir)
	if err != nil {
		return err
	}
	for _, path := range paths {
		run := filepath.Base(filepath.Dir(path))
		if err := r.collectErrored(path, run); err != nil {
			return err
		}
	}
	return nil
}

// unstored lists the files outside of the journal with states that were not stored. After collect,
// these are damaged, or not from the last run.
func unstored(workDir string) ([]string, error) {
	paths, err := filepath.Glob(filepath.Join(workDir, "runs", "*", workdir.ErroredState))
	if err != nil {
		return nil, fmt.Errorf("looking for states that were not stored: %w", err)
	}
	return paths, nil
}

// collectErrored moves the state of the last run, which has ended, into the journal. A full disk or a crash
// can leave a damaged file. If the journal has an earlier state of that run, the damaged file is
// renamed; otherwise it stays where it is.
func (r *records) collectErrored(path, run string) error {
	body, err := os.ReadFile(path)
	switch info, serr := os.Stat(path); {
	case errors.Is(err, fs.ErrNotExist), serr == nil && info.IsDir():
		return nil
	case err != nil:
		return fmt.Errorf("reading a state that was not stored: %w", err)
	}
	if _, err := api.ParseMeta(body); err != nil {
		if last, err := r.journal.lastOf(run); err != nil || last == nil {
			return err
		}
		r.events.Notice(fmt.Sprintf("%s is damaged; using the last complete state that OpenTofu sent, from the journal", path))
		return setAside(path)
	}
	if run != r.lastRun() { // in the journal, it would count as a successor of later states
		return nil
	}
	if _, err := r.journal.addOnce("collect", run, body); err != nil {
		return err
	}
	if err := r.fault.At("collect.remove"); err != nil {
		return err
	}
	return removeCollected(path)
}

// collectLinked moves states that were saved outside of the working directory into the journal.
// They stay where they are until its disk has free space again.
func (r *records) collectLinked() error {
	entries, err := relay.ReadJournal(r.journal.dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		target := e.Linked()
		if target == "" {
			continue
		}
		body, err := e.Read()
		if err != nil {
			return tfhosts.WithExit(tfhosts.ExitSalvage, tfhosts.Advise("if that state is lost, continue without it", tfhosts.Shell("rm "+shellescape.Quote(e.Path))),
				fmt.Errorf("reading the state that was saved in %s: %w", target, err))
		}
		if _, err := r.journal.add("collect", e.RunID, body); err != nil {
			r.events.Warn("journal", fmt.Sprintf("the saved state stays in %s, because it could not be moved to the working directory: %v", target, err))
			continue
		}
		if err := errors.Join(os.Remove(e.Path), os.RemoveAll(filepath.Dir(target))); err != nil {
			return fmt.Errorf("removing a saved state that the journal already has: %w", err)
		}
	}
	return nil
}

func removeCollected(path string) error {
	if err := os.Remove(path); err != nil {
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTEMPTY) {
			return nil
		}
		return fmt.Errorf("removing a saved state that the journal already has: %w", err)
	}
	return durable.SyncDir(filepath.Dir(path))
}

const damagedSuffix = ".damaged"

func setAside(path string) error {
	if err := os.Rename(path, path+damagedSuffix); err != nil {
		return fmt.Errorf("renaming a damaged state: %w", err)
	}
	return nil
}

// setAsideUnstored gives up the states of unstored.
func (r *records) setAsideUnstored() error {
	paths, err := unstored(r.dir)
	for _, path := range paths {
		err = errors.Join(err, setAside(path))
	}
	return err
}

// checkUndamaged returns the error of damagedState for the states of unstored.
func (r *records) checkUndamaged() error {
	paths, err := unstored(r.dir)
	for _, path := range paths {
		body, _ := os.ReadFile(path) // collect has reported the error
		if _, invalid := api.ParseMeta(body); invalid != nil {
			err = errors.Join(err, damagedState(path))
		}
	}
	return err
}

// damagedState returns an error with the exit code 7 if path is a damaged state. It returns nil if
// the file does not exist.
func damagedState(path string) error {
	if info, err := os.Stat(path); err != nil || info.IsDir() {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitSalvage,
		tfhosts.Advise("if the run printed its state, store that", tfhosts.Cmd("state push", "FILE")).
			Advise("to continue without it", tfhosts.Shell(shellescape.QuoteCommand([]string{"mv", path, path + damagedSuffix}))),
		fmt.Errorf("the state in %s was never stored, is damaged, and has no copy in the journal", path))
}

// saveElsewhere saves the state of a run outside of the working directory, whose disk is full or broken,
// and links it into the journal, so that the next run finds it. If no place is left, it prints the state
// to lastResort.
func (r *records) saveElsewhere(run string, body []byte, why error, lastResort io.Writer) (string, error) {
	errs := []error{why}
	for _, base := range slices.Compact([]string{"/var/tmp", os.TempDir(), "/dev/shm"}) {
		dir, err := os.MkdirTemp(base, "tf-hosts-") // 0700
		if err != nil {
			errs = append(errs, err)
			continue
		}
		path := filepath.Join(dir, "state")
		if err = durable.Replace(path, body, 0o600, "", nil); err == nil {
			err = readBack(path, body)
		}
		if err != nil {
			errs = append(errs, err, os.RemoveAll(dir))
			continue
		}
		r.events.Warn("journal", fmt.Sprintf("the state was saved in %s, because it could not be written to the working directory: %v", path, why))
		if err := r.journal.link(run, body, path); err != nil {
			r.events.Warn("journal", err.Error(), tfhosts.Advise("the next run will not find this state, so store it yourself", tfhosts.Cmd("state push", path))...)
		}
		return path, nil
	}
	var line bytes.Buffer
	if err := json.Compact(&line, body); err != nil {
		return "", errors.Join(append(errs, err)...)
	}
	line.WriteByte('\n')
	_, err := lastResort.Write(line.Bytes())
	return "", tfhosts.WithExit(tfhosts.ExitSalvage, tfhosts.Advise("copy the state that is printed above into a file, free some space, then store it", tfhosts.Cmd("state push", "FILE")),
		fmt.Errorf("the state could not be saved anywhere: %w", errors.Join(append(errs, err)...)))
}

// notStored explains that a state waits in the journal (exit code 7).
func notStored(path string, why error) error {
	hint := answerHint(why).Say("fix this error, then run the same command again on this machine; it stores that state first")
	var e *tfhosts.ExitError
	if errors.As(why, &e) && e.Code == tfhosts.ExitLocked {
		hint = e.Hint
	}
	return tfhosts.WithExit(tfhosts.ExitSalvage, hint, fmt.Errorf("the state in %s could not be stored on the backend: %w", path, why))
}
