package bootstrap

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// checkEngine asks an engine for its version once, and caches the answer.
func (w *workspace) checkEngine(ctx context.Context, engine *tofu.Engine) error {
	sum := sha256.Sum256([]byte(engine.Fingerprint))
	checked := filepath.Join(workdir.Inits(w.dir.Path), "engine-"+hex.EncodeToString(sum[:16]))
	if _, err := os.Stat(checked); err == nil {
		return nil
	}
	version, err := engine.CheckVersion(ctx, w.dir.RunPath, w.Environ)
	if err != nil {
		return err
	}
	return durable.Replace(checked, []byte(version+"\n"), 0o600, "engine", w.Fault)
}

// cachedInit returns the directory with the cached result of "tofu init" for this configuration,
// engine and provider versions.
func (w *workspace) cachedInit(pinned []byte) string {
	sum := sha256.Sum256([]byte(w.engine.Fingerprint + "\x00" + string(w.shape) + "\x00" + string(pinned)))
	return filepath.Join(workdir.Inits(w.dir.Path), hex.EncodeToString(sum[:16]))
}

// initialize runs "tofu init", or copies its cached result. A different backend address does not
// need a new init. With modules there is no cache, since the content of a module may change.
//
// Init gets the address stateless, which has no state. Otherwise it would download every provider
// that the state names, and the next command would run them: whoever can write the state could run
// code here. Without the state it installs only the providers of the configuration, even if the
// state is encrypted.
func (w *workspace) initialize(ctx context.Context, stateless string) error {
	if w.initialized {
		return nil
	}
	w.initialized = true
	pinned, err := w.readPinned()
	if err != nil {
		return err
	}
	useCache := !w.usesModules()
	if cached := w.cachedInit(pinned); useCache && !w.upgrade {
		_, err := os.Stat(cached)
		if err == nil {
			if err = w.copyInit(cached); err == nil {
				return nil
			}
			// Somebody cleaned up in the working directory.
			w.Events.Notice(err.Error() + "; running tofu init again")
			err = errors.Join(os.RemoveAll(w.file(dataDir)), os.RemoveAll(cached))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("reading the cached init: %w", err)
		}
	}
	if len(pinned) > 0 {
		if err := os.WriteFile(w.file(lockFile), pinned, 0o600); err != nil {
			return fmt.Errorf("writing the versions of the providers: %w", err)
		}
	}
	w.Events.Step("init", "initializing OpenTofu")
	args := append([]string{"init", "-input=false"}, w.args.variables()...)
	if w.usesModules() {
		args = append(args, "-get=false") // an upgrade would forget where the compiled modules are
	}
	if w.upgrade {
		args = append(args, "-upgrade")
	}
	code, err := w.run(ctx, command{args: args, stdout: io.Discard, env: []string{"TF_HTTP_ADDRESS=" + stateless}})
	if err != nil {
		return err
	}
	if code != 0 {
		w.showOutput(ctx, "init")
		err := w.failure(ctx, "init", code)
		if len(pinned) > 0 {
			return tfhosts.WithExit(tfhosts.ExitCodeOf(err), w.pinnedHint(), err)
		}
		return err
	}
	if pinned, err = w.writePinned(pinned); err != nil || !useCache {
		return err
	}
	return w.cacheInit(w.cachedInit(pinned))
}

// copyInit copies a cached init into the workspace.
func (w *workspace) copyInit(cached string) error {
	if err := os.CopyFS(w.file(dataDir), os.DirFS(filepath.Join(cached, dataDir))); err != nil {
		return fmt.Errorf("copying the cached init: %w", err)
	}
	// Init writes this file last. OpenTofu would mistake an empty file for a different backend.
	if backend, err := os.ReadFile(filepath.Join(w.file(dataDir), "terraform.tfstate")); err != nil || !json.Valid(backend) {
		return errors.New("the cached init is damaged")
	}
	lock, err := os.ReadFile(filepath.Join(cached, lockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = os.WriteFile(w.file(lockFile), lock, 0o600)
	}
	if err != nil {
		return fmt.Errorf("copying the cached init: %w", err)
	}
	return nil
}

// cacheInit saves the result of an init. Another run may have saved the same one in the meantime.
func (w *workspace) cacheInit(cached string) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("caching the init: %w", err)
		}
	}()
	if err := w.Fault.At("init.keep"); err != nil {
		return err
	}
	temp, err := w.dir.TempInit()
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp)
	if err := os.CopyFS(filepath.Join(temp, dataDir), os.DirFS(w.file(dataDir))); err != nil {
		return err
	}
	if lock, err := os.ReadFile(w.file(lockFile)); err == nil {
		if err := os.WriteFile(filepath.Join(temp, lockFile), lock, 0o600); err != nil {
			return err
		}
	}
	if err := w.Fault.At("init.sync"); err != nil {
		return err
	}
	if err := durable.SyncTree(temp); err != nil { // an empty file would break every later run
		return err
	}
	if err := w.Fault.At("init.rename"); err != nil {
		return err
	}
	taken := []error{fs.ErrExist, syscall.ENOTEMPTY}
	if err := os.Rename(temp, cached); err != nil && !slices.ContainsFunc(taken, func(e error) bool { return errors.Is(err, e) }) {
		return err
	}
	return durable.SyncDir(filepath.Dir(cached))
}
