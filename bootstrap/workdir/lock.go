package workdir

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/gofrs/flock"
	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// lockRetry is the pause between two attempts, since flock cannot wait for a limited time.
const lockRetry = 250 * time.Millisecond

// holder is the content of the lock file: the run that holds the lock.
type holder struct {
	Run
	Who     string    `json:"who"`
	Verb    string    `json:"verb"`
	Started time.Time `json:"started"`
}

func (h holder) String() string {
	return fmt.Sprintf("%s of %s (pid %d, since %s)", h.Verb, h.Who, h.PID, h.Started.Local().Format(time.DateTime))
}

func lockPath(path string) string { return filepath.Join(path, "lock") }

// Lock takes the lock of a working directory without using it for a run. It is released when
// the process ends, at the latest.
func Lock(ctx context.Context, path string, opts Options) (unlock func() error, err error) {
	if err := MakePrivate(path); err != nil {
		return nil, err
	}
	run, err := ThisRun(opts.Verb)
	if err != nil {
		return nil, err
	}
	lock, err := takeLock(ctx, path, run, time.Now(), opts)
	if err != nil {
		return nil, err
	}
	return lock.Unlock, nil
}

func takeLock(ctx context.Context, dir string, run Run, now time.Time, opts Options) (*flock.Flock, error) {
	path := lockPath(dir)
	lock := flock.New(path, flock.SetPermissions(0o600))
	who := func() string { return readHolder(path) }
	if err := waitForLock(ctx, lock, lock.TryLock, fmt.Sprintf("the working directory %q is used by", dir), who, opts); err != nil {
		return nil, err
	}
	b, err := json.Marshal(holder{Run: run, Who: client.Who(), Verb: opts.Verb, Started: now})
	if err == nil {
		err = os.WriteFile(path, append(b, '\n'), 0o600)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("locking %q: %w", path, err), lock.Unlock())
	}
	return lock, nil
}

// waitForLock takes a lock with try, one of its methods. It tries that for opts.Wait. Then the error consists of blocked
// and of who holds the lock.
func waitForLock(ctx context.Context, lock *flock.Flock, try func() (bool, error), blocked string, who func() string, opts Options) error {
	ok, err := try()
	for n := 0; err == nil && !ok && n < 20; n++ { // a plan that calls Holder has the lock for a moment
		time.Sleep(5 * time.Millisecond)
		ok, err = try()
	}
	if err == nil && !ok {
		if opts.Notice != nil && opts.Wait > 0 {
			opts.Notice(fmt.Sprintf("waiting up to %s for %s", opts.Wait, who()))
		}
		waiting, cancel := context.WithTimeout(ctx, opts.Wait)
		defer cancel()
		for err == nil && !ok {
			select {
			case <-time.After(lockRetry):
				ok, err = try()
			case <-waiting.Done():
				why := ""
				if ctx.Err() != nil {
					why = "; interrupted while waiting for it"
				}
				return tfhosts.WithExit(tfhosts.ExitLocked, "wait until it ends, then run the command again", fmt.Errorf("%s %s%s", blocked, who(), why))
			}
		}
	}
	if err != nil {
		return fmt.Errorf("locking %q: %w", lock.Path(), err)
	}
	return nil
}

// UseModules keeps other runs from replacing the downloaded modules until Close. With replace, it waits until no other run
// uses them: a plan that did not find their files would remove what they define.
func (d *Dir) UseModules(ctx context.Context, replace bool, opts Options) error {
	if d.modules != nil {
		return nil
	}
	lock := flock.New(filepath.Join(Inits(d.Path), "modules.lock"), flock.SetPermissions(0o600))
	try := lock.TryRLock
	if replace {
		try = lock.TryLock
	}
	who := func() string { return "another run that uses the downloaded modules" }
	if err := waitForLock(ctx, lock, try, "blocked by", who, opts); err != nil {
		return err
	}
	d.modules = lock
	return nil
}

func readHolder(path string) string {
	var h holder
	b, err := os.ReadFile(path)
	if err != nil || json.Unmarshal(b, &h) != nil || h.PID == 0 {
		return "another run of tf-hosts"
	}
	return h.String()
}

// Holder describes the run that holds the lock of a working directory, or returns "" if no
// run holds it. It takes a shared lock for a moment.
func Holder(path string) (string, error) {
	f, err := os.Open(lockPath(path))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("reading the lock of the working directory: %w", err)
	}
	defer f.Close() // releases the lock, too
	switch err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); {
	case errors.Is(err, unix.EWOULDBLOCK):
		return readHolder(f.Name()), nil
	case err != nil:
		return "", fmt.Errorf("reading the lock of the working directory: %w", err)
	}
	return "", nil
}
