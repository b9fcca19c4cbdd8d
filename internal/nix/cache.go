package nix

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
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
//   - for a flake, what "nix flake metadata" prints about its source and its inputs, and the attribute,
//   - for a file in the store, its path.
//
// Other files are always evaluated, because they can read anything. So is everything that turns out to be
// impure, or whose source Nix cannot identify.

// cached is the content of a file in the cache.
type cached struct {
	// Identity is empty if the system must be evaluated every time.
	Identity string `json:"identity"`
	// Warnings are those of NixOS. They are shown again, as if the system had been evaluated.
	Warnings []string `json:"warnings,omitempty"`
}

// mostCached is how many results the cache keeps. Each takes a block on the disk.
const mostCached = 5000

// findKeys finds out what the results depend on. It runs Nix once for each flake.
func (r *identification) findKeys(ctx context.Context) {
	if r.cfg.CacheDir == "" || len(r.all) == 0 {
		return
	}
	var asking sync.WaitGroup
	asking.Go(func() { r.settings(ctx) })
	for _, e := range r.all {
		if e.attr.flake != "" {
			asking.Go(func() { r.source(ctx, r.dir, e.attr.flake) })
		}
	}
	asking.Wait()
	settings := r.settings(ctx)
	for _, e := range r.all {
		switch {
		case settings == "":
		case strings.HasPrefix(e.file, DefaultStore+"/"):
			e.key = keyOf(settings, e.file)
		case e.attr.flake != "":
			if source := r.source(ctx, r.dir, e.attr.flake); source != "" {
				e.key = keyOf(append([]string{settings, source, e.attr.set}, e.attr.name...)...)
			}
		}
	}
}

func keyOf(parts ...string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return hex.EncodeToString(sum[:])
}

// settings returns a hash of the version and all settings of Nix, or "" if Nix does not print them. It asks
// Nix only once.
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
		if err == nil && versionErr == nil {
			c.settingsHash = keyOf(version, all)
		}
	})
	return c.settingsHash
}

// source returns a hash that changes with the files of a flake and of its inputs, or "" if Nix does not
// know enough about them. It runs Nix once for each flake.
func (c *Client) source(ctx context.Context, dir, flake string) string {
	once, _ := c.sources.LoadOrStore([2]string{dir, flake}, sync.OnceValue(func() string { return c.readSource(ctx, dir, flake) }))
	return once.(func() string)()
}

func (c *Client) readSource(ctx context.Context, dir, flake string) string {
	res, err := c.runIn(ctx, dir, c.argv("nix", "flake", "metadata", "--json", "--no-write-lock-file", flake), nil)
	if err != nil || !identifiesSource([]byte(res.stdout)) {
		return ""
	}
	return keyOf(res.stdout)
}

// locked is what Nix knows about a source.
type locked struct {
	Type, Path, Rev, NarHash string
}

// identifiesSource reports whether the output of "nix flake metadata" changes if a file of the flake or of
// its inputs changes.
func identifiesSource(metadata []byte) bool {
	var flake struct {
		Path, Fingerprint string
		Locked            locked
		Locks             struct {
			Root  string
			Nodes map[string]struct{ Locked locked }
		}
	}
	if json.Unmarshal(metadata, &flake) != nil || flake.Path+flake.Fingerprint+flake.Locked.Rev+flake.Locked.NarHash == "" {
		return false
	}
	for name, input := range flake.Locks.Nodes {
		l := input.Locked
		inFlake := l.Type == "path" && !filepath.IsAbs(l.Path)
		if name != flake.Locks.Root && l.Rev+l.NarHash == "" && !inFlake {
			return false
		}
	}
	return true
}

// recall reads identities from the cache, and returns the systems that must be evaluated. An identity only
// counts if the garbage collector has not removed the derivation.
func (r *identification) recall(ctx context.Context) (missing []*evaluation) {
	var found []*evaluation
	for _, e := range r.all {
		entry, ok := readCached(r.cfg.CacheDir, e.key)
		e.impure = ok && entry.Identity == ""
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
				// If somebody saved a file during the evaluation, the result can be that of the new file.
				same = r.readSource(ctx, r.dir, flake) == r.source(ctx, r.dir, flake)
				sources[flake] = same
			}
			if !same {
				continue
			}
		}
		entry := cached{Identity: e.identity, Warnings: e.warnings}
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
