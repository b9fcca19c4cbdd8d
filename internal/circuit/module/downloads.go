package module

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/tfgen"
)

// manifest is the content of OpenTofu's modules.json. Its keys are names such as "dns.podman".
type manifest map[string]record

// record is an entry of modules.json. Only the file has Key.
type record struct {
	Key     string
	Source  string
	Version string `json:",omitempty"`
	Dir     string

	constraint string // the version in the module block, if it is a constant
}

type manifestFile struct {
	Modules []record
	// Installing is set while OpenTofu may replace modules. OpenTofu drops it when it has finished.
	Installing bool `json:",omitempty"`
}

func manifestPath(dataDir string) string { return filepath.Join(dataDir, "modules", "modules.json") }

func (m manifest) write(dataDir string, installing bool) error {
	file := manifestFile{Installing: installing}
	for _, key := range slices.Sorted(maps.Keys(m)) {
		r := m[key]
		r.Key = key
		file.Modules = append(file.Modules, r)
	}
	text, err := json.Marshal(file)
	if err = errors.Join(err, os.MkdirAll(filepath.Dir(manifestPath(dataDir)), 0o755)); err != nil {
		return err
	}
	return durable.Replace(manifestPath(dataDir), text, 0o644, "modules", nil)
}

// downloads are the modules that only OpenTofu can find. They are where "tofu init" puts them, so that they have the same
// versions and the same path.module.
type downloads struct {
	*Config
	// installed are the modules that OpenTofu has downloaded or accepted in this run, and missing the keys of the others.
	installed manifest
	missing   []string
	// fresh are the keys of the modules that this run has downloaded.
	fresh []string
}

// installDir is the TF_DATA_DIR of an installation. With the user's own, OpenTofu would contact the backend that is
// recorded there.
const installDir = "tf-hosts-install"

// install lets OpenTofu download the modules whose source or version has changed. current are the modules that are known
// so far. found reports whether a missing module is now installed; only otherwise can there be an error, because OpenTofu
// refuses circuits until they are compiled.
func (d *downloads) install(current manifest) (found bool, err error) {
	if err := d.Use(); err != nil {
		return false, err
	}
	shared, private := d.inDir(d.Downloads), filepath.Join(d.Private, installDir)
	before, _ := d.read()
	offered := maps.Clone(before)
	maps.DeleteFunc(offered, func(key string, r record) bool {
		_, checked := d.installed[key]
		_, notLinked := os.Readlink(filepath.Join(shared, "modules", key))
		isCopy := strings.HasPrefix(r.Source, "file:") && notLinked != nil // OpenTofu links a directory only for its first module block
		return !checked && (d.Upgrade || isCopy)
	})
	maps.Copy(offered, current)
	if err := errors.Join(offered.write(shared, true), link(filepath.Join(shared, "modules"), filepath.Join(private, "modules"))); err != nil {
		return false, fmt.Errorf("preparing the download of modules: %w", err)
	}
	refused := d.Install(private)
	after, finished := d.read()
	if exit, ok := errors.AsType[*tofu.ExitError](refused); !finished && ok && exit.Code > 1 {
		return false, refused // it was killed
	} else if !finished {
		return false, errors.Join(refused, before.write(shared, false))
	}
	for key, r := range after {
		_, absent := os.Stat(d.inDir(r.Dir))
		missing, isNew := slices.Contains(d.missing, key), !isLocal(r.Source) && r.Source+r.Version != offered[key].Source+offered[key].Version
		switch old, ok := d.installed[key]; {
		case ok:
			after[key] = old
		case r.Dir == d.compiled(key), strings.HasPrefix(key, tfgen.LoginModule): // only for this run
			delete(after, key)
		case absent == nil && (missing || isNew): // OpenTofu may not have looked at the others
			d.installed[key], found = r, found || missing
			if isNew {
				d.fresh = append(d.fresh, key)
				err = errors.Join(err, durable.SyncTree(filepath.Join(shared, "modules", key)))
			}
		}
	}
	if err = errors.Join(err, after.write(shared, false)); err != nil {
		return false, fmt.Errorf("recording the downloaded modules: %w", err)
	}
	if found {
		return true, nil
	}
	return false, refused
}

// reject makes the next run download the fresh modules again, because they may be the reason for an error. It returns
// that error.
func (d *downloads) reject(reason error) error {
	if len(d.fresh) == 0 {
		return reason
	}
	all, _ := d.read()
	for _, key := range d.fresh {
		delete(all, key)
	}
	return errors.Join(reason, all.write(d.inDir(d.Downloads), false))
}

// read returns the modules in Downloads. It returns none if their installation did not finish: a plan with half a module
// would remove everything that the missing files define.
func (d *downloads) read() (all manifest, finished bool) {
	var file manifestFile
	text, err := os.ReadFile(manifestPath(d.inDir(d.Downloads)))
	if all = (manifest{}); err != nil || json.Unmarshal(text, &file) != nil || file.Installing {
		return all, false
	}
	for _, r := range file.Modules {
		for _, dir := range []string{installDir, physical(d.inDir(d.Downloads))} {
			if _, rest, ok := strings.Cut(r.Dir, dir+"/modules/"); ok {
				r.Dir = filepath.Join(d.Downloads, "modules", rest)
			}
		}
		all[r.Key] = r
	}
	return all, true
}
