package tofudir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/gofrs/flock"
	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// enterProject decides where OpenTofu runs for a root module: in the user's directory, or else in a copy.
func (w *Dir) enterProject(ctx context.Context) (err error) {
	t := w.tree
	t.Root = w.cfg.Setup.RootModule
	if t.Dir, err = filepath.EvalSymlinks(t.Root); err != nil {
		return fmt.Errorf("opening the root module: %w", err)
	}
	var unreadable []string // a generated x.tofu hides x.tf, but nothing can hide x.tofu
	for _, f := range w.circuits.Files {
		if strings.HasSuffix(f.Name, ".tofu") && f.HasCircuits() && w.isRoot(filepath.Dir(f.Name)) {
			unreadable = append(unreadable, filepath.Base(f.Name))
			w.cfg.Events.Warn("circuit", fmt.Sprintf("OpenTofu cannot read the circuits in %s, so it runs in a copy of that directory, and writes files there; "+
				"to avoid that, rename the file to *.tf or *%s", f.Name, language.Suffix))
		}
	}
	if len(unreadable) > 0 || isReadOnly(t.Dir) {
		if t.Dir, err = w.copyProject(ctx, t.Dir, unreadable); err != nil {
			return fmt.Errorf("copying the root module %q: %w", t.Root, err)
		}
	}
	w.overlay = &overlay{from: t.GeneratedDir(), dir: t.Dir, data: t.DataDir(), events: w.cfg.Events, fault: w.cfg.Fault}
	return os.Mkdir(t.GeneratedDir(), 0o700)
}

// isRoot reports whether a directory is the root module.
func (w *Dir) isRoot(dir string) bool {
	return sameFile(absolute(w.cfg.CallerDir, dir), w.cfg.Setup.RootModule)
}

func sameFile(a, b string) bool {
	first, _ := os.Stat(a) // a missing file equals no other
	second, _ := os.Stat(b)
	return os.SameFile(first, second)
}

func isReadOnly(dir string) bool {
	real, _ := filepath.EvalSymlinks(dir)
	return strings.HasPrefix(real+"/", nix.DefaultStore+"/") || // on some machines, root could write to the store
		unix.Access(dir, unix.W_OK) != nil
}

// overlay makes the generated files a part of the root module, but only for the moment in which OpenTofu reads its
// configuration. So fileset, scripts, Git and Nix see only the user's files, and several runs can share the directory.
//
// The files are links into the directory of the run. Whoever has the lock of the root module knows that such links are left
// over from a killed run.
type overlay struct {
	// from has the generated files for dir, and data is the data directory of OpenTofu.
	from, dir, data string
	events          tfhosts.Events
	fault           durable.Fault

	mu     sync.Mutex   // the provider calls hide
	unlock func() error // nil while the files are hidden
	err    error        // of hide
}

// loadedText makes OpenTofu call our provider before it evaluates anything, even if there are no steps. That call shows
// that OpenTofu has read the configuration.
const (
	loadedFile = "tf-hosts.loaded.tf"
	loadedText = "data \"conn3x_logins\" \"tf_hosts__loaded\" {\n  count = 0\n}\n"
)

// stateFile is the name of a local state, and in a data directory the name of the record of the backend.
const stateFile = "terraform.tfstate"

// shownData returns a path in TF_DATA_DIR, which has links into data. Provisioners inherit the variable and may run tofu
// for another project, so the backend and the modules are hidden together with the files.
func (o *overlay) shownData(name ...string) string {
	return filepath.Join(o.data+"-shown", filepath.Join(name...))
}

// during runs a command. The files are there until it ends, or until hide. o may be nil.
func (o *overlay) during(ctx context.Context, command func() error) error {
	if o == nil {
		return command()
	}
	err := o.show(ctx)
	if err == nil {
		err = command()
	}
	o.hide()
	return errors.Join(err, o.err)
}

func (o *overlay) show(ctx context.Context) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	unlock, err := lockDir(ctx, o.dir, true, o.events)
	if err != nil {
		return err
	}
	o.unlock = unlock
	files, err := os.ReadDir(o.from)
	err = errors.Join(err, removeLinks(o.dir), os.RemoveAll(o.shownData()), os.Mkdir(o.shownData(), 0o700))
	for _, name := range []string{"providers", "modules", stateFile} {
		err = errors.Join(err, os.Symlink(filepath.Join(o.data, name), o.shownData(name)))
	}
	if err != nil {
		return err
	}
	for _, f := range files {
		name := filepath.Join(o.dir, f.Name())
		if err := os.Symlink(filepath.Join(o.from, f.Name()), name); errors.Is(err, fs.ErrExist) {
			return tfhosts.WithExit(tfhosts.ExitUsage, "rename your file", fmt.Errorf("%s has the name of a file that tf-hosts generates", name))
		} else if err != nil {
			return fmt.Errorf("adding generated files to the root module: %w", err)
		}
	}
	return o.fault.At("project.shown")
}

func (o *overlay) hide() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.unlock != nil {
		o.err = errors.Join(removeLinks(o.dir), o.unlock(), os.RemoveAll(o.shownData("modules")), os.RemoveAll(o.shownData(stateFile)))
		o.unlock = nil
	}
}

// removeLinks removes the generated files from a root module, whose lock the caller has.
func removeLinks(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if language.IsGenerated(dir, e) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	if err != nil {
		return fmt.Errorf("removing generated files from the root module: %w", err)
	}
	return nil
}

// WithoutGenerated calls do while no run has generated files in a root module, which may be "". They would change the
// hash of a flake that is not in Git.
func WithoutGenerated(ctx context.Context, root string, events tfhosts.Events, do func()) error {
	if root == "" || isReadOnly(root) {
		do()
		return nil
	}
	unlock, err := lockDir(ctx, root, false, events)
	if err == nil {
		err = removeLinks(root)
	}
	if err == nil {
		do()
	}
	return errors.Join(err, unlock())
}

// lockDir locks a directory itself, so that it needs no lock file. It waits until ctx ends, because other runs hold such a
// lock only for one step. You can call unlock after an error too.
func lockDir(ctx context.Context, dir string, exclusive bool, events tfhosts.Events) (unlock func() error, err error) {
	lock := flock.New(dir, flock.SetFlag(os.O_RDONLY))
	try := lock.TryRLockContext
	if exclusive {
		try = lock.TryLockContext
	}
	notice := time.AfterFunc(3*time.Second, func() { events.Notice("waiting for another run of tf-hosts that is reading " + dir) })
	defer notice.Stop()
	if _, err = try(ctx, 20*time.Millisecond); err != nil {
		err = cmp.Or(tfhosts.Interrupted(ctx, "while waiting for "+dir), fmt.Errorf("locking %q: %w", dir, err))
	}
	return lock.Unlock, err
}
