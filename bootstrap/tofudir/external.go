package tofudir

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
)

// The Nix package brings the provider hashicorp/external (FR-001). That build has another hash than the registry's, and
// changes with nixpkgs. It would break a lock file that the user commits, so it is only for setups that cannot write
// one, such as those of tfRun.
const (
	externalVariable = "TF_HOSTS_EXTERNAL_MIRROR"
	externalAddress  = "registry.opentofu.org/hashicorp/external"
)

// externalMirror returns the directory from which init should install the provider, or "".
func (w *Dir) externalMirror(pinned []byte) string {
	if !isReadOnly(filepath.Dir(w.pinnedPath())) {
		return ""
	}
	if bytes.Contains(pinned, []byte(`/hashicorp/external"`)) { // of OpenTofu's registry or of Terraform's
		return ""
	}
	return getenv(w.cfg.Environ, externalVariable)
}

// offerExternal returns the variables that add a mirror to OpenTofu's default sources. The flag -plugin-dir would
// turn off all other sources. installed is the directory of the installed providers.
func (w *Dir) offerExternal(mirror, installed string) ([]string, error) {
	// If OpenTofu chooses another source, it would unpack the download through the link of an earlier run, into the store.
	for link := range externalLinks(installed) {
		if err := os.RemoveAll(link); err != nil {
			return nil, fmt.Errorf("replacing the provider external: %w", err)
		}
	}
	if mirror == "" {
		return nil, nil
	}
	if err := w.unlockExternal(); err != nil {
		return nil, err
	}
	data := w.File("share")
	link := filepath.Join(data, "terraform", "plugins")
	if err := errors.Join(os.RemoveAll(data), os.MkdirAll(filepath.Dir(link), 0o700), os.Symlink(mirror, link)); err != nil {
		return nil, fmt.Errorf("adding the mirror of the provider external: %w", err)
	}
	own := cmp.Or(getenv(w.cfg.Environ, "XDG_DATA_DIRS"), "/usr/local/share:/usr/share")
	return []string{"XDG_DATA_DIRS=" + own + ":" + data}, nil
}

// unlockExternal removes the provider from the lock file in the copy of a root module, which may have the hash of an
// older build.
func (w *Dir) unlockExternal() error {
	lock, err := readLock(w.lockPath())
	if err != nil {
		return err
	}
	for _, block := range lockedProvider.FindAllSubmatch(lock, -1) {
		if string(block[1]) == externalAddress {
			return w.useLock(bytes.Replace(lock, block[0], nil, 1))
		}
	}
	return nil
}

// externalLinks returns the installed versions of the provider that are links into the Nix store, with their targets.
func externalLinks(installed string) map[string]string {
	links := map[string]string{}
	names, _ := fs.Glob(os.DirFS(installed), externalAddress+"/*/*") // the pattern is valid
	for _, name := range names {
		link := filepath.Join(installed, name)
		// The garbage collector may have removed the target.
		if target, err := filepath.EvalSymlinks(link); errors.Is(err, fs.ErrNotExist) || strings.HasPrefix(target, nix.DefaultStore+"/") {
			links[link] = target
		}
	}
	return links
}
