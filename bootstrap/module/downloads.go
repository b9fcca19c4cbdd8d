package module

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/durable"
)

// recordFile is in the directory of a cached module, and has its entry of modules.json.
const recordFile = ".tf-hosts-module.json"

// downloads are the modules that OpenTofu downloads, by their keys in modules.json.
type downloads struct {
	*Config
	// installed are the modules that OpenTofu has downloaded, and missing those that it still has
	// to download.
	installed map[string]record
	missing   map[string]bool
	// cacheNames has the names of these modules in the cache, or "".
	cacheNames map[string]string
}

// find returns the module that a module block calls. ok is false if OpenTofu has to download it first.
func (d *downloads) find(key string, item circuit.Item) (r record, ok bool) {
	d.cacheNames[key] = cacheName(item)
	if r, ok = d.installed[key]; ok {
		return r, true
	}
	if r, ok = d.cached(key); !ok {
		d.missing[key] = true
	}
	return r, ok
}

// cacheName returns the name in the cache of the module that a module block calls. Like OpenTofu itself, tf-hosts
// downloads it again only if the block changes, or for an upgrade.
//
// The name is "" if an equal block can call another module: if only OpenTofu can evaluate the source or the version, or
// if the source is an absolute path. OpenTofu makes a link to that directory, and copies it for a second module block.
func cacheName(item circuit.Item) string {
	var words []string
	for _, name := range []string{"source", "version"} {
		if e := item.Argument(name); e != nil {
			text, _ := e.Value.(string)
			if !e.Known() || filepath.IsAbs(text) || strings.HasPrefix(text, "file:") {
				return ""
			}
			words = append(words, e.Src)
		}
	}
	sum := sha256.Sum256([]byte(strings.Join(words, "\x00")))
	return "module-" + hex.EncodeToString(sum[:16])
}

// dir returns the directory to which OpenTofu downloads the package of a module.
func (d *downloads) dir(key string) string { return filepath.Join(d.DataDir, "modules", key) }

// cached links a module of the cache to where OpenTofu would have downloaded it.
func (d *downloads) cached(key string) (r record, ok bool) {
	name := d.cacheNames[key]
	if d.Cache == "" || d.Upgrade || name == "" {
		return r, false
	}
	from, to := filepath.Join(d.Cache, name), d.inDir(d.dir(key))
	text, err := os.ReadFile(filepath.Join(from, recordFile))
	if err != nil || json.Unmarshal(text, &r) != nil {
		return r, false
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o700), os.Symlink(from, to)); err != nil {
		// An earlier Write may have made the link. A directory is from a download that failed, and can be incomplete.
		if link, _ := os.Readlink(to); link != from {
			return r, false // OpenTofu downloads it
		}
	}
	r.Key, r.Dir = key, filepath.Join(d.dir(key), r.Dir)
	d.installed[key] = r
	return r, true
}

// cache moves the modules that were downloaded and compiled into the cache, and leaves links to them.
func (d *downloads) cache() error {
	for key, name := range d.cacheNames {
		from, to := d.inDir(d.dir(key)), filepath.Join(d.Cache, name)
		r, ok := d.installed[key]
		if _, err := os.Readlink(from); err == nil || !ok || d.Cache == "" || name == "" {
			continue
		}
		var err error
		if r.Dir, err = filepath.Rel(d.dir(key), r.Dir); err != nil {
			return err
		}
		text, err := json.Marshal(r)
		if err != nil {
			return err
		}
		// The package may already have a file or a link with this name.
		if err := durable.Replace(filepath.Join(from, recordFile), text, 0o600, "module", nil); err != nil {
			return err
		}
		if err := durable.SyncTree(from); err != nil {
			return err
		}
		if d.Upgrade {
			if err := discard(to); err != nil {
				return err
			}
		}
		if os.Rename(from, to) != nil {
			continue // another run, or another module block, has already cached it
		}
		if err := os.Symlink(to, from); err != nil {
			return err
		}
	}
	return nil
}

// discard deletes a cached module. It is renamed first, because an interrupted run must not leave a part of the module
// to the next one: the plan of that would remove everything that the missing files contain.
// Later runs delete directories that begin with a dot.
func discard(dir string) error {
	old, err := os.MkdirTemp(filepath.Dir(dir), ".old-")
	if err != nil {
		return err
	}
	if err := os.Rename(dir, filepath.Join(old, "module")); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(err, os.Remove(old))
	}
	return os.RemoveAll(old)
}

// read adds the modules that OpenTofu has downloaded since. found is false if there are none.
func (d *downloads) read() (found bool, err error) {
	text, err := os.ReadFile(d.manifest())
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	var list struct{ Modules []record }
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	if err != nil {
		return false, fmt.Errorf("reading the modules that OpenTofu downloaded: %w", err)
	}
	for _, r := range list.Modules {
		// A module that was downloaded can call others. Those in local directories are compiled with it.
		if _, ok := d.installed[r.Key]; ok || r.Key == "" || isLocal(r.Source) && !d.missing[r.Key] {
			continue
		}
		if _, err := os.Stat(d.inDir(r.Dir)); err == nil { // the package has this directory
			d.installed[r.Key], found = r, true
		}
	}
	return found, nil
}
