package tofudir

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// cached returns the file in the working directory with the result of a command, which depends on inputs.
func (w *Dir) cached(kind string, inputs ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(inputs, "\x00")))
	return filepath.Join(workdir.Inits(w.cfg.Dir.Path), kind+"-"+hex.EncodeToString(sum[:16]))
}

// initialize does the work of "tofu init", or uses its cached result. flags are those of TF_CLI_ARGS_init.
//
// Init gets the address stateless, which has no state. Otherwise it would download every provider
// that the state names, and the next command would run them: whoever can write the state could run
// code here. Without the state it installs only the providers of the configuration, even if the
// state is encrypted.
func (w *Dir) initialize(ctx context.Context, stateless string, flags []string, upgrade bool) error {
	env := []string{"TF_HTTP_ADDRESS=" + stateless}
	if err := w.initBackend(ctx, env); err != nil || w.circuits == nil { // the nodes need no provider
		return err
	}
	return w.initProviders(ctx, tofu.Call{Flags: flags, Env: env}, upgrade)
}

// initBackend records the backend, which is the same for every address. It uses an empty directory: in the root module,
// OpenTofu would try to move a terraform.tfstate of earlier days to the backend.
func (w *Dir) initBackend(ctx context.Context, env []string) error {
	dir := w.tree.DataDir()
	cached := w.cached("backend", append(backendFlags(), w.engine.Fingerprint)...)
	record := filepath.Join(dir, stateFile)
	empty := filepath.Join(dir, "backend")
	if text, err := os.ReadFile(cached); err == nil && json.Valid(text) {
		return errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(record, text, 0o600))
	}
	const block = `{"terraform": {"backend": {"http": {}}}}`
	if err := errors.Join(os.MkdirAll(empty, 0o700), os.WriteFile(filepath.Join(empty, "main.tf.json"), []byte(block), 0o600)); err != nil {
		return fmt.Errorf("writing the configuration: %w", err)
	}
	runner, err := tofu.NewRunner(w.engine, empty, w.tree.Private)
	if err != nil {
		return err
	}
	w.cfg.Events.Step("init", "initializing OpenTofu")
	env = slices.Concat(w.env, env, []string{"TF_ENCRYPTION=", "TF_DATA_DIR=" + dir})
	if err := runner.InitBackend(ctx, tofu.Call{Flags: backendFlags(), Env: env, Stderr: w.cfg.Stderr}); err != nil {
		return err
	}
	text, err := os.ReadFile(record)
	if err != nil {
		return fmt.Errorf("caching the init: %w", err)
	}
	return durable.Replace(cached, text, 0o600, "init", w.cfg.Fault)
}

// initProviders installs the providers into the working directory, where all runs share them.
func (w *Dir) initProviders(ctx context.Context, call tofu.Call, upgrade bool) error {
	shared := filepath.Join(workdir.Inits(w.cfg.Dir.Path), "providers")
	pinned, err := w.readPinned()
	if err = errors.Join(err, workdir.MakePrivate(shared), os.Symlink(shared, filepath.Join(w.tree.DataDir(), "providers"))); err != nil {
		return err
	}
	cached := func(pinned []byte) string {
		// Another checkout may have installed another build of the same version.
		external := fmt.Sprint(w.externalMirror(pinned), externalLinks(shared))
		return w.cached("providers", slices.Concat([]string{w.engine.Fingerprint, string(pinned), external}, call.Flags, w.shape())...)
	}
	if chosen, err := os.ReadFile(cached(pinned)); err == nil && !upgrade && isInstalled(shared, chosen) {
		return w.useLock(chosen)
	}
	if err := w.useLock(pinned); err != nil {
		return err
	}
	if w.overlay != nil && !upgrade {
		if err := w.generate(keepFile, keepPinned(pinned)); err != nil {
			return err
		}
	}
	sources, err := w.offerExternal(w.externalMirror(pinned), shared)
	if err != nil {
		return err
	}
	call.Env = append(call.Env, sources...)
	w.cfg.Events.Step("init", "installing providers")
	// The errors are on stderr. The rest is left out, because it has warnings about keepFile, which the user cannot act on.
	err = w.run(ctx, "init", call, func(c tofu.Call) error { return w.runner.InitProviders(ctx, c, upgrade) })
	if err != nil && len(pinned) > 0 {
		err = tfhosts.WithExit(tfhosts.ExitCodeOf(err), w.pinnedHint(upgrade), err)
	} else if ctx.Err() == nil {
		const hint = "if a provider could not be installed, check its entry in required_providers, and that this machine reaches its registry or your mirror"
		err = tfhosts.WithExit(tfhosts.ExitCodeOf(err), hint, err)
	}
	chosen, unread := readLock(w.lockPath())
	if err = errors.Join(err, unread, os.RemoveAll(filepath.Join(w.tree.GeneratedDir(), keepFile))); err != nil {
		return err
	}
	if pinned, err = w.pin(pinned, chosen, upgrade); err != nil {
		return err
	}
	if err := durable.SyncTree(shared); err != nil && !errors.Is(err, fs.ErrNotExist) { // another run has temporary files there
		return err
	}
	return durable.Replace(cached(pinned), chosen, 0o600, "init.providers", w.cfg.Fault)
}

// namesProvider matches what can make a block need another provider than its type does.
var namesProvider = regexp.MustCompile(`\bprovider\s*(=|::).*`)

// shape returns the parts of the configuration that determine its providers.
func (w *Dir) shape() (parts []string) {
	for _, f := range w.tree.Files().Files {
		parts = append(parts, f.Name)
		if strings.HasSuffix(f.Name, ".json") {
			parts = append(parts, string(f.Text))
		}
		for _, item := range f.Items {
			switch {
			case item.Passed == nil:
			case slices.Contains([]string{"resource", "data", "variable", "locals", "output"}, item.Type):
				parts = append(parts, slices.Concat(item.Labels, namesProvider.FindAllString(item.Passed.Src, -1))...)
			default:
				parts = append(parts, item.Passed.Src)
			}
		}
	}
	return parts
}
