package state

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// records are the files of a working directory that belong to the state: the ledger, the journal, and
// terraform.tfstate, which is the state itself while no backend has it.
type records struct {
	*ledger
	journal journal
	dir     string
	events  tfhosts.Events
}

func openRecords(workDir, address string, events tfhosts.Events, fault durable.Fault) (*records, error) {
	l, err := openLedger(workDir, address, fault)
	if err != nil {
		return nil, err
	}
	return &records{l, journal{workdir.Journal(workDir), fault}, workDir, events}, nil
}

// localPath returns the path of terraform.tfstate. It is renamed to the path of the marker when the state
// moves to the backend.
func localPath(workDir string) string { return filepath.Join(workDir, "terraform.tfstate") }

func (r *records) localPath() string  { return localPath(r.dir) }
func (r *records) markerPath() string { return r.localPath() + ".migrated" }

// readState returns the state in a file; nil if there is none.
func readState(path string) ([]byte, error) {
	body, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("reading the local state: %w", err)
	}
	return body, nil
}

func (r *records) localFile() *store.File { return store.OpenFile(r.localPath(), r.fault) }

// localState describes the state in terraform.tfstate; it is nil if there is none. marker is set if a local
// state was moved to the backend.
func (r *records) localState() (local *api.Meta, marker bool, err error) {
	body, err := readState(r.localPath())
	if err != nil {
		return nil, false, err
	}
	if body != nil {
		meta, err := api.ParseMeta(body)
		if err != nil {
			return nil, false, tfhosts.WithExit(tfhosts.ExitSalvage, tfhosts.Advise("restore it from the journal", tfhosts.Cmd("state restore", "--local")),
				fmt.Errorf("reading the local state %q (%d bytes): %w", r.localPath(), len(body), err))
		}
		local = &meta
	}
	moved, err := readState(r.markerPath())
	if meta, merr := api.ParseMeta(moved); merr == nil && !r.known() { // somebody removed the ledger
		r.State = meta
	}
	return local, moved != nil, err
}

// remember makes a state the last known one. Its bytes go to the journal.
func (r *records) remember(body []byte) error {
	meta, err := api.ParseMeta(body)
	if err != nil {
		return fmt.Errorf("recording the state: %w", err)
	}
	known, err := r.journal.find(meta)
	if err == nil && known == nil {
		_, err = r.journal.add("remember", seenRun, body)
	}
	if err != nil {
		return err
	}
	r.State = meta
	r.FirstApply = false
	return r.save()
}

// putInFile makes a state the local one, in one of the two modes for that. The ops are those of durable
// with the prefix op, op.ledger and op.marker.
func (r *records) putInFile(op string, mode Mode, body []byte) error {
	if err := r.remember(body); err != nil {
		return err
	}
	// The file is written before the ledger, so that the ledger never names a file that does not exist.
	if err := durable.Replace(r.localPath(), body, 0o600, op, r.fault); err != nil {
		return err
	}
	if err := r.fault.At(op + ".ledger"); err != nil {
		return err
	}
	r.Mode = mode
	r.Sent = nil
	if mode == ModeBootstrapping { // the next backend may be elsewhere
		r.Served = nil
	}
	if err := r.save(); err != nil {
		return err
	}
	if err := r.fault.At(op + ".marker"); err != nil {
		return err
	}
	if err := os.Rename(r.markerPath(), r.markerPath()+".detached"); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing the marker of the moved state: %w", err)
	}
	return durable.SyncDir(r.dir)
}

// archive moves everything that this machine knows about a lost state to salvage/.
func (r *records) archive(run string) error {
	dir := filepath.Join(r.dir, "salvage", "lost-"+run)
	if err := workdir.MakePrivate(dir); err != nil {
		return err
	}
	// The states in the journal that wait to be stored belong to the lost state, too.
	for _, path := range []string{r.journal.dir, r.localPath(), r.markerPath(), r.path} {
		if err := r.fault.At("lost.archive"); err != nil {
			return err
		}
		err := os.Rename(path, filepath.Join(dir, filepath.Base(path)))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("archiving the lost state: %w", err)
		}
	}
	r.Ledger = Ledger{Version: workdir.Format, Address: r.Address, Run: r.Run, Locks: r.Locks} // to clean up after earlier runs
	r.written = nil
	return errors.Join(durable.SyncDir(dir), durable.SyncDir(r.dir))
}

// waiting returns the last state in the journal of each run that may have failed to store it, lowest serial
// first.
func (r *records) waiting() ([]*entry, error) {
	runs := slices.Clone(r.Waiting)
	if run := r.Run; run != nil && run.Verb != push { // the user has the file, and can push it again
		runs = append(runs, run.RunID)
	}
	var all []*entry
	for _, run := range runs {
		last, err := r.journal.lastOf(run)
		if err != nil {
			return nil, err
		}
		if last != nil && last.meta != r.State { // that one was stored
			all = append(all, last)
		}
	}
	slices.SortStableFunc(all, func(a, b *entry) int { return cmp.Compare(a.meta.Serial, b.meta.Serial) })
	return all, nil
}

// begin records the run that writes from now on.
func (r *records) begin(run *RunRef) error {
	if run.Verb != push { // all other verbs have stored what waited
		r.Waiting = nil
	} else if last := r.Run; last != nil && last.Verb != push {
		r.Waiting = append(r.Waiting, last.RunID)
	}
	r.Run = run
	return r.save()
}

// await records that the last state of a run waits to be stored. The last run needs no record: its state is
// always checked.
func (r *records) await(run string) error {
	if r.lastRun() == run || slices.Contains(r.Waiting, run) {
		return nil
	}
	r.Waiting = append(r.Waiting, run)
	return r.save()
}

// lastKnown returns the last known state: the one in the ledger, or a newer one that waits to be stored.
func (r *records) lastKnown() (*entry, error) {
	best, err := r.journal.find(r.State)
	if err != nil {
		return nil, err
	}
	waiting, err := r.waiting()
	if err != nil {
		return nil, err
	}
	for _, e := range waiting {
		if best == nil || e.meta.Compare(best.meta) == api.Newer {
			best = e
		}
	}
	if best == nil && tfhosts.IsStore(r.Address) {
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("run this command on the machine that deployed last, or store a backup", tfhosts.Cmd("state push", "FILE")),
			fmt.Errorf("this machine has no state for %s", r.Address))
	}
	if best == nil {
		return nil, tfhosts.WithExit(tfhosts.ExitFailed,
			tfhosts.Advise("if the server is tf-hosts backend serve, it keeps old versions", tfhosts.Shell("curl --user USER "+shellescape.Quote(r.Address+"/versions"))).Advise("to store one", tfhosts.Cmd("state push", "FILE")),
			fmt.Errorf("this machine has no state for %s", r.Address))
	}
	return best, nil
}
