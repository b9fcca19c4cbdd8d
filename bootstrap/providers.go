package bootstrap

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/dustin/go-humanize/english"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// lockedProvider is a block of OpenTofu's dependency lock file.
var lockedProvider = regexp.MustCompile(`(?ms)^provider "([^"]+)" \{\n.*?^\}\n`)

// readLock returns the text of a lock file, which has the versions and hashes of the providers. It is nil
// if there is no file.
func readLock(path string) ([]byte, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("reading the versions of the providers: %w", err)
	}
	return text, nil
}

// pinnedPath returns the lock file of the setup. It is beside the setup, so that it can be committed.
func (w *workspace) pinnedPath() string { return filepath.Join(w.Setup.Dir, lockFile) }

// readPinned returns the lock file of the setup, or nil if there is none. If Nix wrote the setup as
// a single file, the file is directly in the store, and has no lock file beside it.
func (w *workspace) readPinned() ([]byte, error) {
	if w.Setup.Dir == nix.DefaultStore {
		return nil, nil
	}
	return readLock(w.pinnedPath())
}

// writePinned adds the versions that init chose to the lock file of the setup, and returns the new
// text. If the file cannot be written, only the lock file in the working directory has them.
func (w *workspace) writePinned(pinned []byte) ([]byte, error) {
	chosen, err := readLock(w.file(lockFile))
	if err != nil || chosen == nil { // OpenTofu installed no provider
		return pinned, err
	}
	merged := mergePinned(pinned, chosen)
	inStore := strings.HasPrefix(w.Setup.Dir+"/", nix.DefaultStore+"/") // on some machines, root could write to the store
	if bytes.Equal(merged, pinned) || inStore {
		return pinned, nil
	}
	err = durable.Replace(w.pinnedPath(), merged, 0o644, "providers", w.Fault)
	switch {
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return pinned, nil
	case err != nil:
		return nil, fmt.Errorf("pinning the providers: %w", err)
	}
	w.Events.Notice("the versions of the providers are pinned in " + w.pinnedPath() + ": commit it with the setup")
	return merged, nil
}

// UpgradeProviders pins the newest versions of the providers that the circuits allow, like "tofu init
// -upgrade". It needs no state and no node.
func UpgradeProviders(ctx context.Context, cfg Config) (err error) {
	cfg.Verb, _ = tfhosts.LookupVerb("validate") // which needs the same parts of a run
	s, err := prepare(ctx, &cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if s.state, err = state.OpenLocal(s.dir, s.stateConfig()); err != nil {
		return err
	}
	w := s.tofu
	before, err := w.readPinned()
	if err != nil {
		return err
	}
	w.upgrade = true
	if err := s.connectTofu(ctx); err != nil {
		return err
	}
	after, err := w.readPinned()
	if err != nil {
		return err
	}
	chosen, err := readLock(w.file(lockFile))
	switch {
	case err != nil:
		return err
	case !bytes.Equal(mergePinned(after, chosen), after):
		return tfhosts.WithExit(tfhosts.ExitFailed, "run the command where you edit the setup file",
			fmt.Errorf("pinning the providers: %q cannot be written", w.pinnedPath()))
	case bytes.Equal(before, after):
		s.Events.Notice("no provider has a newer version that the circuits allow")
	}
	return nil
}

// mergePinned returns the lock file chosen, and adds the providers that only pinned has: another
// setup in the same directory may need them.
func mergePinned(pinned, chosen []byte) []byte {
	blocks := map[string][]byte{}
	for _, text := range [][]byte{pinned, chosen} {
		for _, block := range lockedProvider.FindAllSubmatch(text, -1) {
			blocks[string(block[1])] = block[0]
		}
	}
	if len(blocks) == 0 {
		return pinned
	}
	merged := []byte("# This file is maintained automatically by \"tofu init\".\n# Manual edits may be lost in future updates.\n")
	for _, name := range tfhosts.SortedNames(blocks) {
		merged = append(append(merged, '\n'), blocks[name]...)
	}
	return merged
}

func (w *workspace) pinnedHint() tfhosts.Hint {
	return tfhosts.Advise("if a pinned provider is the reason, remove its block from "+w.pinnedPath()+" and run the same command again, or run", tfhosts.Cmd("init", "-upgrade"))
}

// checkProviders refuses a state that needs a provider which the configuration does not
// name. Init has not installed such a provider, so OpenTofu could only fail and suggest to
// install it. If the state is encrypted, the providers that it needs are not known here,
// and OpenTofu reports the missing one.
func (w *workspace) checkProviders(state []byte) error {
	if !readsCircuits(w.Verb) || w.Verb.Name == "validate" {
		return nil
	}
	installed, err := readLock(w.file(lockFile))
	if err != nil {
		return err
	}
	var unnamed, resources []string
	destroys := false // data sources are only removed from the state
	for _, r := range gjson.GetBytes(state, "resources").Array() {
		needed := installedFor(r, w.Environ)
		// OpenTofu installs providers of Terraform's registry from its own.
		other := strings.Replace(needed, "registry.terraform.io/", "registry.opentofu.org/", 1)
		if needed == "" || bytes.Contains(installed, []byte(`provider "`+needed+`"`)) || bytes.Contains(installed, []byte(`provider "`+other+`"`)) {
			continue
		}
		unnamed = append(unnamed, needed)
		address := r.Get("type").Str + "." + r.Get("name").Str
		if r.Get("mode").Str == "data" {
			address = "data." + address
		} else {
			destroys = true
		}
		if module := r.Get("module").Str; module != "" {
			address = module + "." + address
		}
		resources = append(resources, address)
	}
	if len(unnamed) == 0 {
		return nil
	}
	slices.Sort(unnamed)
	unnamed = slices.Compact(unnamed)
	hint := tfhosts.Advise("if you removed these data sources, forget them", tfhosts.Cmd("state rm", resources...))
	if destroys {
		var entries []string
		for _, needed := range unnamed {
			entries = append(entries, fmt.Sprintf("%s = { source = %q }", needed[strings.LastIndexByte(needed, '/')+1:], needed))
		}
		hint = tfhosts.Say("if you removed these resources, add this to required_providers in a circuit file for one more apply: " + strings.Join(entries, ", "))
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint.Say("if nobody removed them, somebody else changed the state"),
		fmt.Errorf("required_providers does not list the %s %s, which the state needs for %s",
			english.PluralWord(len(unnamed), "provider", ""), strings.Join(unnamed, ", "), strings.Join(resources, ", ")))
}

var providerAddress = regexp.MustCompile(`provider(?:\["([^"]+)"\]|\.([^.]+))`)

// installedFor returns the provider that a resource of a state needs, or "" for one that needs no
// installation: it is built in, or the user runs it in a debugger.
func installedFor(resource gjson.Result, environ []string) string {
	m := providerAddress.FindStringSubmatch(resource.Get("provider").Str)
	if m == nil { // tofu refuses it
		return ""
	}
	name := m[1] + m[2]
	short := name[strings.IndexByte(name, '/')+1:]
	debugged := slices.ContainsFunc(environ, func(kv string) bool {
		return strings.HasPrefix(kv, "TF_REATTACH_PROVIDERS=") && strings.Contains(kv, short+`"`)
	})
	if debugged || name == provider.Source || strings.HasPrefix(name, "terraform.io/builtin/") {
		return ""
	}
	return name
}
