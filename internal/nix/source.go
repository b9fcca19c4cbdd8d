package nix

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// flakeSource is a flake that a run uses.
type flakeSource struct {
	dir, ref string

	once sync.Once
	metadata
	err error
}

// metadata is the output of "nix flake metadata".
type metadata struct {
	Path, Fingerprint string
	Resolved, Locked  locked
	Locks             struct {
		Root  string
		Nodes map[string]struct{ Locked locked }
	}
	// key is the result of source.
	key string
}

// locked is what Nix knows about a source.
type locked struct {
	Type, Path, URL, Dir, Rev, NarHash string
	Submodules                         bool
}

// local returns the directory of a source on this machine, or "".
func (l locked) local() string {
	if u, err := url.Parse(l.URL); err == nil && u.Scheme == "file" && l.Type == "git" {
		return u.Path
	}
	return l.Path
}

// useFlake records that the run uses a flake, whose nixConfig then applies to builds.
func (c *Client) useFlake(dir, ref string) *flakeSource {
	f, _ := c.sources.LoadOrStore([2]string{dir, ref}, &flakeSource{dir: dir, ref: ref})
	return f.(*flakeSource)
}

// loadFlake returns a flake with its metadata. It runs Nix once for each flake.
func (c *Client) loadFlake(ctx context.Context, dir, ref string) *flakeSource {
	f := c.useFlake(dir, ref)
	f.once.Do(func() {
		f.metadata, f.err = c.readSource(ctx, dir, ref)
		if f.err == nil && f.directory() == "" { // a remote flake that Nix has not copied; see sources.nix
			f.Path, f.err = c.fetchSource(ctx, dir, ref)
			c.cfg.Events.WarnOf("nix", f.err)
		}
	})
	return f
}

// source returns a hash that changes with the files of a flake and of its inputs, or "" if its results
// cannot be cached. After it, errors name the user's files instead of their copies in the store.
func (c *Client) source(ctx context.Context, dir, flake string) string {
	return c.loadFlake(ctx, dir, flake).key
}

// sourceIsUnchanged reports whether a flake is still what source has seen. If somebody saves a file during an
// evaluation, the result can be that of the new file, and must not be cached.
func (c *Client) sourceIsUnchanged(ctx context.Context, dir, flake string) bool {
	now, err := c.readSource(ctx, dir, flake)
	return err == nil && now.key == c.source(ctx, dir, flake)
}

func (c *Client) readSource(ctx context.Context, dir, flake string) (m metadata, err error) {
	res, err := c.runIn(ctx, dir, c.argv("nix", "flake", "metadata", "--json", flake), nil)
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal([]byte(res.stdout), &m); err != nil {
		return m, fmt.Errorf("reading the output of nix flake metadata: %w", err)
	}
	if copied, local := storeRoot.FindString(m.Path), m.Resolved.local(); copied != "" && local != "" {
		c.originals.Store(copied, local)
	}
	if c.cfg.CacheDir == "" || c.settings(ctx) == "" || !m.identifiesSource() {
		return m, nil
	}
	parts := []string{res.stdout}
	for _, tree := range c.workTrees(m) {
		hash, err := hashWorkTree(ctx, c.cfg.CacheDir, tree.local(), time.Now())
		if err != nil {
			c.cfg.Events.WarnOf("nix", fmt.Errorf("not using the evaluation cache: %w", err))
			return m, err
		}
		parts = append(parts, hash)
	}
	m.key = keyOf(parts...)
	return m, nil
}

// workTrees returns the Git repositories on this machine whose work trees Nix may read for a flake. Inputs that flake.lock
// pins come from their commits.
func (c *Client) workTrees(m metadata) []locked {
	self := m.Resolved
	self.Rev = m.Locked.Rev
	self.Submodules = m.Locked.Submodules
	sources := []locked{self}
	if c.options.given["--override-input"] {
		for _, name := range tfhosts.SortedNames(m.Locks.Nodes) {
			sources = append(sources, m.Locks.Nodes[name].Locked)
		}
	}
	return slices.DeleteFunc(sources, func(l locked) bool { return l.Type != "git" || isMissing(l.local()) })
}

// fetchSource copies a flake to the store, and returns its path there. "nix flake prefetch" would also download the registry.
func (c *Client) fetchSource(ctx context.Context, dir, flake string) (string, error) {
	expr := fmt.Sprintf("(%s).stored (builtins.getFlake (builtins.head %s)).sourceInfo.outPath", sourcesExpr, nixList([]string{flake}))
	res, err := c.runIn(ctx, dir, c.argv("nix", "eval", "--raw", "--impure", "--expr", expr), nil)
	if err != nil {
		return "", fmt.Errorf("fetching the flake to read its nixConfig: %w", err)
	}
	return res.stdout, nil
}

// storeRoot matches the copy of a source in the store.
var storeRoot = regexp.MustCompile(DefaultStore + `/[0-9a-z]{32}-source`)

// withOriginals replaces the copies of the user's flakes in a text with their directories.
func (c *Client) withOriginals(text string) string {
	return storeRoot.ReplaceAllStringFunc(text, func(copied string) string {
		if original, ok := c.originals.Load(copied); ok {
			return original.(string)
		}
		return copied
	})
}

// withoutSourceHashes returns a form of a message in which it can be compared with those of other processes. With lazy trees, each
// process has another random path for the same source.
func withoutSourceHashes(text string) string {
	return storeRoot.ReplaceAllLiteralString(text, "source")
}

// identifiesSource reports whether the metadata has a commit or a hash for the flake and for each of its inputs.
func (m metadata) identifiesSource() bool {
	for name, input := range m.Locks.Nodes {
		l := input.Locked
		inFlake := l.Type == "path" && !filepath.IsAbs(l.Path)
		if name != m.Locks.Root && l.Rev+l.NarHash == "" && !inFlake {
			return false
		}
	}
	return m.Path+m.Fingerprint+m.Locked.Rev+m.Locked.NarHash != ""
}

// ErrUnlocked means that flake.lock does not have the inputs of flake.nix. Each run could then deploy another version.
var ErrUnlocked = errors.New("flake.lock is missing or out of date")

// lockChange matches an input that Nix would write to flake.lock, and its new value.
var lockChange = regexp.MustCompile(`(?m)^• (?:Added|Updated) input '([^']+)':\n(?:.*\n +→)? +(.*)`)

// unlockedInputs returns an error if a command has used inputs that neither flake.lock nor the command line pins.
func unlockedInputs(dir string, argv []string, stderr string) error {
	var names []string
	for _, m := range lockChange.FindAllStringSubmatch(stderr, -1) {
		pinned := strings.HasPrefix(m[2], "follows ") || strings.HasPrefix(m[2], "'path:.") // by another input, or by the flake itself
		for i, word := range argv[1:] {
			pinned = pinned || argv[i] == "--override-input" && strings.HasPrefix(m[1]+"/", word+"/")
		}
		if !pinned && !slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(m[1], name+"/") }) {
			names = append(names, m[1])
		}
	}
	if len(names) == 0 {
		return nil
	}
	if m := regexp.MustCompile(`modified lock file of flake '([^']+)'`).FindStringSubmatch(stderr); m != nil {
		dir = m[1]
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("lock the inputs, and commit flake.lock", tfhosts.Shell("nix flake lock "+shellescape.Quote(dir))),
		fmt.Errorf("%w: it does not lock %s", ErrUnlocked, strings.Join(names, ", ")))
}
