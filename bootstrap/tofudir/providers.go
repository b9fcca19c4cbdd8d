package tofudir

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const lockFile = ".terraform.lock.hcl"

// lockedProvider is a block of OpenTofu's dependency lock file, with the address and the version.
var lockedProvider = regexp.MustCompile(`(?ms)^provider "([^"]+)" \{.*?version\s*=\s*"([^"]+)".*?^\}\r?\n?`)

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

// lockPath returns the lock file that OpenTofu uses.
func (w *Dir) lockPath() string { return filepath.Join(w.tree.Dir, lockFile) }

// pinnedPath returns the lock file that the user commits: in the root module, or else beside the setup.
func (w *Dir) pinnedPath() string {
	return filepath.Join(cmp.Or(w.tree.Root, w.cfg.Setup.Dir), lockFile)
}

// useLock makes OpenTofu use the text of a lock file.
func (w *Dir) useLock(text []byte) error {
	if old, err := readLock(w.lockPath()); err != nil || len(text) == 0 || bytes.Equal(old, text) {
		return err
	}
	return durable.Replace(w.lockPath(), text, 0o644, "providers", nil)
}

// isInstalled reports whether dir has all providers of a lock file. Some are links into a mirror or a cache, which can
// disappear.
func isInstalled(dir string, lock []byte) bool {
	return !slices.ContainsFunc(lockedProvider.FindAllStringSubmatch(string(lock), -1), func(block []string) bool {
		files, _ := fs.Glob(os.DirFS(filepath.Join(dir, block[1], block[2])), "*/*") // the pattern is valid
		return len(files) == 0
	})
}

// keepFile has the text of keepPinned during an init.
const keepFile = "tf-hosts.pinned_override.tf"

// keepPinned returns a configuration that requires the providers of a lock file. Init does not see the state, so it would
// drop the provider of the last resource that the user has removed, before that resource is destroyed.
func keepPinned(lock []byte) []byte {
	text := []byte("terraform {\n  required_providers {\n")
	for i, block := range lockedProvider.FindAllSubmatch(lock, -1) {
		if !bytes.HasPrefix(block[1], []byte(terraformRegistry)) {
			text = fmt.Appendf(text, "    tf-hosts-pinned-%d = { source = %q }\n", i, block[1])
		}
	}
	return append(text, "  }\n}\n"...)
}

// terraformRegistry begins the addresses of providers that OpenTofu installs from its own registry instead.
const terraformRegistry = "registry.terraform.io/"

// readPinned returns the lock file of the setup, or nil if there is none. If Nix wrote the setup as
// a single file, the file is directly in the store, and has no lock file beside it.
func (w *Dir) readPinned() ([]byte, error) {
	if filepath.Dir(w.pinnedPath()) == nix.DefaultStore {
		return nil, nil
	}
	return readLock(w.pinnedPath())
}

// pin adds the versions that init has chosen to the user's lock file, and returns its new text. If the file cannot be
// written, only the working directory has them, which is an error for an upgrade.
func (w *Dir) pin(pinned, chosen []byte, upgrade bool) ([]byte, error) {
	text := chosen
	if w.overlay == nil {
		text = mergePinned(pinned, chosen)
	}
	switch readOnly := isReadOnly(filepath.Dir(w.pinnedPath())); {
	case bytes.Equal(text, pinned) && upgrade:
		w.cfg.Events.Notice("no provider has a newer version that your configuration allows")
	case bytes.Equal(text, pinned), readOnly && !upgrade:
	case readOnly:
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, "run the command where you edit the setup file",
			fmt.Errorf("pinning the providers: %q cannot be written", w.pinnedPath()))
	default:
		w.cfg.Events.Notice("the versions of the providers are pinned in " + w.pinnedPath() + ": commit it with the setup")
		return text, durable.Replace(w.pinnedPath(), text, 0o644, "providers", w.cfg.Fault)
	}
	return pinned, nil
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

// pinnedHint returns the ways out of a failed init. An upgrade keeps the checksums of a version, so it does not accept a new build.
func (w *Dir) pinnedHint(upgrade bool) tfhosts.Hint {
	hint := tfhosts.Say("if a provider from Nix has another checksum after an update of nixpkgs, remove its block from " + w.pinnedPath() +
		" or delete that file, and run the same command again")
	if upgrade {
		return hint
	}
	return hint.Advise("if a pinned version is not available or no longer allowed", tfhosts.Cmd("init", "-upgrade"))
}

// checkProviders refuses a state that needs a provider which the configuration does not
// name. Init has not installed such a provider, so OpenTofu could only fail and suggest to
// install it.
func (w *Dir) checkProviders(state []byte) error {
	if !needsConfiguration(w.cfg.Verb) || w.cfg.Verb.Name == "validate" {
		return nil
	}
	installed, err := readLock(w.lockPath())
	if err != nil {
		return err
	}
	var unnamed, resources []string
	destroys := false // data sources are only removed from the state
	for _, r := range gjson.GetBytes(state, "resources").Array() {
		needed := installedFor(r, w.cfg.Environ)
		other := strings.Replace(needed, terraformRegistry, "registry.opentofu.org/", 1)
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
	plain := make([]string, len(resources))
	for i, address := range resources {
		plain[i] = tfhosts.PlainAddress(address)
	}
	hint := tfhosts.Advise("if you removed these data sources, forget them", tfhosts.Cmd("state rm", plain...))
	if destroys {
		var entries []string
		for _, needed := range unnamed {
			entries = append(entries, fmt.Sprintf("%s = { source = %q }", needed[strings.LastIndexByte(needed, '/')+1:], needed))
		}
		hint = tfhosts.Say("if you removed these resources, add this to required_providers for one more apply: " + strings.Join(entries, ", "))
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
	debugged := strings.Contains(getenv(environ, reattachVariable), short+`"`)
	if debugged || name == provider.Source || strings.HasPrefix(name, "terraform.io/builtin/") {
		return ""
	}
	return name
}
