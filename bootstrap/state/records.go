package state

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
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

// basePath returns the file with the base of terraform.tfstate. It is empty or missing if there is none.
func (r *records) basePath() string { return r.localPath() + ".base" }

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

// remember makes a state the last known one, and the newest in the journal. No earlier entry waits to be stored after that.
func (r *records) remember(body []byte) error {
	meta, err := api.ParseMeta(body)
	if err != nil {
		return fmt.Errorf("recording the state: %w", err)
	}
	newest, err := r.journal.last(anyEntry, nil)
	if err == nil && (newest == nil || newest.meta != meta) {
		_, err = r.journal.add("remember", seenRun, body)
	}
	if err != nil {
		return err
	}
	return r.setState(meta)
}

// rememberRead remembers a state that was only read, unless another one waits to be stored, and so needs its base.
func (r *records) rememberRead(body []byte) error {
	if waits, err := r.unconfirmed(); err != nil || waits != nil {
		return err
	}
	return r.remember(body)
}

// putInFile makes a state the local one, in one of the two modes for that. base may be nil. The ops are those of durable
// with the prefixes base and op, op.ledger and op.marker.
func (r *records) putInFile(op string, mode Mode, body, base []byte) error {
	if err := r.setBase(base); err != nil {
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

func (r *records) setBase(base []byte) error {
	return durable.Replace(r.basePath(), base, 0o600, "base", r.fault)
}

// keep copies a state to salvage/ before it is given up, and returns the path of the copy. The journal keeps states only for some time.
func (r *records) keep(body []byte) (string, error) {
	meta, err := api.ParseMeta(body)
	if err != nil {
		return "", err
	}
	path := filepath.Join(r.dir, "salvage", fmt.Sprintf("serial-%d-%.8s.tfstate", meta.Serial, meta.SHA256))
	if err := workdir.MakePrivate(filepath.Dir(path)); err != nil {
		return "", err
	}
	return path, durable.Replace(path, body, 0o600, "keep", r.fault)
}

// archive moves everything that this machine knows about a lost state to salvage/.
func (r *records) archive(run string) error {
	dir := filepath.Join(r.dir, "salvage", "lost-"+run)
	if err := workdir.MakePrivate(dir); err != nil {
		return err
	}
	if err := r.setAsideUnstored(); err != nil {
		return err
	}
	// The states in the journal that wait to be stored belong to the lost state, too.
	for _, path := range []string{r.journal.dir, r.localPath(), r.basePath(), r.markerPath(), r.path} {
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

// unconfirmed returns the newest state in the journal if the last run has sent it, and got no confirmation; otherwise nil.
func (r *records) unconfirmed() (*entry, error) {
	newest, err := r.journal.last(anyEntry, nil)
	if err != nil || newest == nil || r.Run == nil {
		return nil, err
	}
	isSent := newest.run == r.Run.RunID || r.Run.Verb == push && newest.run != seenRun // a push does not store what waits
	if !isSent || newest.meta == r.State {
		return nil, nil
	}
	return newest, nil
}

// draftOf returns a state that was made from the last known one.
func (r *records) draftOf(e entry) (draft, error) {
	d := draft{entry: e}
	base, err := r.journal.find(r.State)
	if err != nil {
		return d, err
	}
	if base != nil {
		d.base = base.body
	}
	d.ancestors, err = r.journal.where(anyEntry)
	return d, err
}

// waiting returns the states that earlier runs could not store.
func (r *records) waiting() ([]draft, error) {
	var all []draft
	sent, err := r.unconfirmed()
	if err != nil {
		return nil, err
	}
	if sent != nil {
		d, err := r.draftOf(*sent)
		if err != nil {
			return nil, err
		}
		all = append(all, d)
	}
	// The base of these is not known: their OpenTofu has written them after another run had begun.
	paths, err := unstored(r.dir)
	for _, path := range paths {
		body, _ := os.ReadFile(path) // see checkUndamaged
		if meta, err := api.ParseMeta(body); err == nil {
			all = append(all, draft{entry: entry{path: path, body: body, meta: meta}})
		}
	}
	return all, err
}

// settle records that a state no longer waits, because stored has its changes.
func (r *records) settle(d draft, stored []byte) error {
	if err := r.remember(stored); err != nil || filepath.Base(d.path) != workdir.ErroredState {
		return err
	}
	return removeCollected(d.path)
}

// localDraft returns the state in terraform.tfstate, which must exist.
func (r *records) localDraft() (d draft, err error) {
	d.path = r.localPath()
	if d.body, err = readState(d.path); err != nil {
		return d, err
	}
	if d.meta, err = api.ParseMeta(d.body); err != nil {
		return d, err
	}
	if d.base, err = readState(r.basePath()); err != nil {
		return d, err
	}
	base, _ := api.ParseMeta(d.base) // zero if there is none
	d.ancestors, err = r.journal.where(func(e relay.Entry) bool { return e.Serial < base.Serial })
	return d, err
}

// lastKnown returns the last known state: one that waits to be stored, or the one in the ledger.
func (r *records) lastKnown() (draft, error) {
	best, err := r.unconfirmed()
	if err == nil && best == nil {
		best, err = r.journal.find(r.State)
	}
	if err != nil {
		return draft{}, err
	}
	if best == nil && tfhosts.IsStore(r.Address) {
		return draft{}, tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("run this command on the machine that deployed last, or store a backup", tfhosts.Cmd("state push", "FILE")),
			fmt.Errorf("this machine has no state for %s", r.Address))
	}
	if best == nil {
		return draft{}, tfhosts.WithExit(tfhosts.ExitFailed,
			tfhosts.Advise("if the server is tf-hosts backend serve, it keeps old versions", tfhosts.Shell("curl --user USER "+shellescape.Quote(r.Address+"/versions"))).Advise("to store one", tfhosts.Cmd("state push", "FILE")),
			fmt.Errorf("this machine has no state for %s", r.Address))
	}
	return r.draftOf(*best)
}
