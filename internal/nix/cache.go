package nix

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
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/trust"
)

// The cache has one file for each result of an evaluation. Its name is a hash of everything that the
// result depends on:
//
//   - the version of Nix and its settings,
//   - for a flake, what "nix flake metadata" prints about its source and its inputs, the files of its work tree (see
//     worktree.go), the attribute, and the code that reads it,
//   - for a file in the store, its path and Config.Values.
//
// Other files are always evaluated, because they can read anything. So is everything that turns out to be
// impure, or whose source Nix cannot identify.

// cached is the content of a file in the cache.
type cached struct {
	// Identity is empty if the system must be evaluated every time.
	Identity string `json:"identity"`
	// Description has the evaluated settings of a node, and Needs are the store paths that it names.
	Description json.RawMessage `json:"description,omitempty"`
	Needs       []string        `json:"needs,omitempty"`
	// Warnings are those of NixOS. They are shown again, as if the system had been evaluated.
	Warnings []string `json:"warnings,omitempty"`
	// WorkTree is a result of hashWorkTree. Such an entry has no other field.
	WorkTree string `json:"work_tree,omitempty"`
}

// mostCached is how many results the cache keeps. Each takes a block on the disk.
const mostCached = 5000

// findKeys finds out what the results depend on. It runs Nix once for each flake. The systems of a flake with
// unlocked inputs get an error.
func (r *identification) findKeys(ctx context.Context) {
	var asking sync.WaitGroup
	var settings, evaluator string
	inStore := func(e *evaluation) bool { return strings.HasPrefix(e.file, DefaultStore+"/") }
	if r.cfg.CacheDir != "" && slices.ContainsFunc(r.all, func(e *evaluation) bool { return inStore(e) || e.attr.flake != "" }) {
		asking.Go(func() { settings = r.settings(ctx) })
	}
	if slices.ContainsFunc(r.all, func(e *evaluation) bool { return e.attr.raw }) {
		asking.Go(func() { evaluator, _ = r.colmenaEvaluator(ctx) }) // the evaluation reports the error
	}
	for _, e := range r.all {
		if e.attr.flake != "" {
			asking.Go(func() {
				if f := r.loadFlake(ctx, r.dir, e.attr.flake); errors.Is(f.err, ErrUnlocked) { // the evaluation explains other errors
					e.err = f.err
				}
			})
		}
	}
	asking.Wait()
	code := map[bool]string{false: keyOf(setsExpr, sourcesExpr), true: keyOf(setsExpr, sourcesExpr, evaluator)}
	for _, e := range r.all {
		switch {
		case settings == "":
		case inStore(e):
			e.key = keyOf(settings, e.file+r.cfg.Values)
		case e.attr.flake != "":
			if source := r.source(ctx, r.dir, e.attr.flake); source != "" {
				e.key = keyOf(append([]string{settings, source, code[e.attr.raw], e.attr.attribute, strconv.FormatBool(e.describes)}, e.attr.name...)...)
			}
		}
	}
}

func keyOf(parts ...string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return hex.EncodeToString(sum[:])
}

// settings returns a hash of the version and the settings of Nix. It returns "" if nothing may be cached: Nix does not
// print them, evaluations are impure, or the user has turned the cache off. It asks Nix only once.
func (c *Client) settings(ctx context.Context) string {
	c.settingsOnce.Do(func() {
		var version string
		var versionErr error
		var asking sync.WaitGroup
		asking.Go(func() { version, versionErr = c.Version(ctx) })
		all, err := c.run(ctx, "nix", "show-config", "--json")
		if err != nil { // the old name is deprecated since 2.20
			all, err = c.run(ctx, "nix", "config", "show", "--json")
		}
		asking.Wait()
		var settings map[string]struct{ Value any }
		if err != nil || versionErr != nil || json.Unmarshal([]byte(all), &settings) != nil {
			return
		}
		c.acceptsFlakeConfig = settings["accept-flake-config"].Value == true
		if c.readsAnything() || settings["pure-eval"].Value == false || settings["eval-cache"].Value == false {
			return
		}
		for _, name := range []string{"max-jobs", "cores", "builders", "keep-going", "keep-failed", "fallback", "substituters"} {
			delete(settings, name) // "apply -j4" can use the results of "plan"
		}
		c.settingsHash = keyOf(version, fmt.Sprintf("%#v", settings))
	})
	return c.settingsHash
}

// readsAnything reports whether the user lets evaluations read more than their sources.
func (c *Client) readsAnything() bool { return c.options.given["--impure"] || c.options.given["-I"] }

// recall reads identities from the cache, and returns the systems that must be evaluated. An identity only
// counts if the garbage collector has not removed the derivation.
func (r *identification) recall(ctx context.Context) (missing []*evaluation) {
	var found []*evaluation
	for _, e := range r.all {
		if e.err != nil {
			continue
		}
		entry, ok := readCached(r.cfg.CacheDir, e.key)
		e.impure = ok && entry.Identity == ""
		if earlier, ok := r.results.LoadAndDelete(r.memoKey(e)); ok {
			entry = earlier.(cached)
		}
		if _, err := os.Lstat(entry.Identity); err != nil {
			missing = append(missing, e)
			continue
		}
		e.identity, e.warnings = entry.Identity, entry.Warnings
		found = append(found, e)
	}
	r.protect(ctx, found)
	for _, e := range found {
		if e.err != nil { // it was removed just now
			e.err = nil
			missing = append(missing, e)
		}
	}
	return missing
}

// readCached returns a result from the cache. A file that is damaged, or that others can write, counts as missing.
func readCached(dir, key string) (entry cached, ok bool) {
	if key == "" {
		return entry, false
	}
	file := filepath.Join(dir, key)
	text, err := os.ReadFile(file)
	if err != nil || trust.Check(file) != nil || json.Unmarshal(text, &entry) != nil || entry.Identity != "" && !IsDerivation(entry.Identity) {
		return cached{}, false
	}
	now := time.Now()
	_ = os.Chtimes(file, now, now) // prune keeps what was used last
	return entry, true
}

// remember adds the results of evaluations to the cache.
func (r *identification) remember(ctx context.Context, systems []*evaluation) {
	sources := map[string]bool{}
	written := false
	for _, e := range systems {
		if e.key == "" || e.err != nil {
			continue
		}
		if flake := e.attr.flake; flake != "" {
			same, known := sources[flake]
			if !known {
				same = r.sourceIsUnchanged(ctx, r.dir, flake)
				sources[flake] = same
			}
			if !same {
				continue
			}
		}
		entry := cached{Identity: e.identity, Warnings: e.warnings, Description: e.description, Needs: neededBy(e.description)}
		if e.impure {
			entry = cached{}
		}
		if err := writeCached(r.cfg.CacheDir, e.key, entry); err != nil {
			r.cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Op: "identify", Message: fmt.Sprintf("the next run has to evaluate again: %v", err)})
			return
		}
		written = true
	}
	if written {
		prune(r.cfg.CacheDir, mostCached)
	}
}

// writeCached replaces a result in one step, so that other runs never see half of it.
func writeCached(dir, key string, entry cached) error {
	text, err := json.Marshal(entry)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return durable.Replace(filepath.Join(dir, key), text, 0o600, "identity", nil)
}

// prune removes the results that were not used for the longest time. Other runs may do the same.
func prune(dir string, most int) {
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) <= most {
		return
	}
	used := make(map[string]time.Time, len(entries))
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			used[e.Name()] = info.ModTime()
		}
	}
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return used[a.Name()].Compare(used[b.Name()]) })
	for _, e := range entries[:len(entries)-most] {
		_ = os.Remove(filepath.Join(dir, e.Name()))
	}
}
