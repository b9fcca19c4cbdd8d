// Package workdir keeps the local working directory of one state:
//
//	lock             flock of writing verbs; names the run that holds it
//	ledger.json      what this machine knows about the state
//	journal/         the states that were sent to the backend, or last seen there
//	states/          the state and its old versions, if there is no state server
//	terraform.tfstate           the state itself, as long as it is not on the backend
//	terraform.tfstate.migrated  its last version before it was moved to the backend
//	salvage/         what belonged to lost states that were given up
//	runs/ID/         configuration, TF_DATA_DIR, plan and output of one run, until it ends
//	found            the address of a state that a plan found for "state migrate"
//	init/            providers, and the cached results of "tofu init"
//	init/modules.lock           held by the runs that use downloaded modules
//	project/         the copy of a root module in which OpenTofu cannot run
//	roots/           GC roots of the systems that were built here
//	planned/ID.json  the systems that a plan built, until an apply supersedes it
//	packages/        the packages of the systems on the hosts
//	verdict.json     the last verdict of each node
//	pins/NODE        the pinned host key of a node, for the system's ssh
//	step-logins.json the logins of the hosts of steps
//	groups.json      the addresses that "tf-hosts all" uses for its groups
package workdir

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/gofrs/flock"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/trust"
)

// Path returns the working directory of the state at an address. The address is the
// configured one, never that of a tunnel.
func Path(stateDir, address string) string { return filepath.Join(stateDir, api.StateKey(address)) }

// KnownHosts returns the file with the host keys that were accepted on a first connection. All working directories share it, because a host
// has the same key with every state.
func KnownHosts(path string) string { return filepath.Join(filepath.Dir(path), "known_hosts") }

// StepLogins returns the path of the file with the logins of the hosts of steps.
func StepLogins(path string) string { return filepath.Join(path, "step-logins.json") }

// Roots returns the directory of the GC roots.
func Roots(path string) string { return filepath.Join(path, "roots") }

// Journal returns the directory of the journal.
func Journal(path string) string { return filepath.Join(path, "journal") }

// Inits returns the directory of the cached results of "tofu init".
func Inits(path string) string { return filepath.Join(path, "init") }

// Projects returns the directory of the copies of root modules.
func Projects(path string) string { return filepath.Join(path, "project") }

// MakePrivate creates a directory that only this user can enter, with its parents. It refuses an existing one that others
// can write.
func MakePrivate(path string) error {
	if err := durable.MkdirAll(path, 0o700); err != nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("make it writable for your user, or use another directory", tfhosts.Shell("export BOOTSTRAP_STATE_DIR=/path")), err)
	}
	return trust.Check(path)
}

// Format is the "version" of the JSON files in a working directory.
const Format = 1

// ErrNewerFormat is returned for a file with a higher one.
var ErrNewerFormat = errors.New("a newer version of tf-hosts has written it")

// ReadJSON decodes a JSON file into v. If the file does not exist, it returns false and leaves v as it is.
func ReadJSON(file string, v any) (exists bool, err error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if format := gjson.GetBytes(text, "version"); format.Num > Format {
		return true, tfhosts.WithExit(tfhosts.ExitFailed, "update tf-hosts on this machine", fmt.Errorf("%q has format %s: %w", file, format.Raw, ErrNewerFormat))
	}
	if err := json.Unmarshal(text, v); err != nil {
		return true, fmt.Errorf("decoding %q: %w", file, err)
	}
	return true, nil
}

// Dir is a working directory that a run uses.
type Dir struct {
	Path string
	// Run is the run that uses it, and RunPath the directory of that run.
	Run     Run
	RunPath string
	Started time.Time

	alive   *flock.Flock // shows runs in other containers that this one has not ended
	lock    *flock.Flock // nil if the run only reads
	modules *flock.Flock // nil if the run uses no downloaded modules
}

// Options describe the run that opens a working directory.
type Options struct {
	// Verb is the name of the command.
	Verb string
	// Writes is set if the run may change the state. Only one such run can use the directory.
	Writes bool
	// Wait is how long to wait for another run to end.
	Wait time.Duration
	// Notice reports whom the run waits for.
	Notice func(string)
}

// Open prepares a working directory for a new run. If the run may write, Open waits for the
// lock of the directory and returns an error with the exit code 4 if it does not get it.
func Open(ctx context.Context, path string, opts Options) (*Dir, error) {
	for _, name := range []string{"ledger.json", "groups.json", "verdict.json"} { // before anything is cleaned up, or taken for damaged
		if _, err := ReadJSON(filepath.Join(path, name), &struct{}{}); errors.Is(err, ErrNewerFormat) {
			return nil, err
		}
	}
	now := time.Now()
	run, err := ThisRun(NewRunID(now))
	if err != nil {
		return nil, err
	}
	d := &Dir{Path: path, Run: run, RunPath: RunPath(path, run.RunID), Started: now}
	for _, dir := range []string{path, Inits(path), d.RunPath} {
		if err := MakePrivate(dir); err != nil {
			return nil, err
		}
	}
	d.alive = flock.New(filepath.Join(d.RunPath, runFile))
	if err := errors.Join(d.identify(), d.alive.Lock(), os.Mkdir(filepath.Join(d.RunPath, Spool), 0o700)); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	if !opts.Writes {
		// If a CI system only makes plans, no other run cleans up.
		if err := errors.Join(d.Salvage(), d.Sweep()); err != nil && opts.Notice != nil {
			opts.Notice(err.Error())
		}
		return d, nil
	}
	if d.lock, err = takeLock(ctx, path, run, now, opts); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	for _, dir := range []string{path, Journal(path)} {
		if err := durable.Sweep(dir); err != nil {
			return nil, errors.Join(err, d.Close())
		}
	}
	return d, nil
}

// CopyHostData copies what the directory knows about the hosts to the directory of another state
// that replaces this one: their logins and verdicts. It can be repeated.
func (d *Dir) CopyHostData(to string, fault durable.Fault) error {
	for _, path := range []func(string) string{StepLogins, RecordPath} {
		body, err := os.ReadFile(path(d.Path))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("copying logins and verdicts: %w", err)
		}
		if _, err := os.Stat(path(to)); err == nil {
			continue
		}
		if err := durable.Replace(path(to), body, 0o600, "knowledge", fault); err != nil {
			return err
		}
	}
	return nil
}

// IsLocked reports whether the run holds the lock of the directory.
func (d *Dir) IsLocked() bool { return d.lock != nil }

// Close removes the secrets of the run, and releases the locks.
func (d *Dir) Close() error {
	errs := []error{removeSecrets(d.RunPath)}
	for _, lock := range []*flock.Flock{d.alive, d.modules, d.lock} {
		if lock != nil {
			errs = append(errs, lock.Unlock())
		}
	}
	return errors.Join(errs...)
}

// runStamp is the time in a run ID.
const runStamp = "20060102T150405.000Z"

// NewRunID returns a unique ID. IDs sort by time, even those of two runs in one second.
func NewRunID(now time.Time) string {
	return now.UTC().Format(runStamp) + "-" + strings.ToLower(rand.Text()[:8])
}

// RunPath returns the directory of a run.
func RunPath(path, id string) string { return filepath.Join(path, "runs", id) }
