package nix

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ErrNotSystem means that nixos_conf does not refer to a NixOS system.
var ErrNotSystem = errors.New("not a NixOS system")

// System is a NixOS system, as a node of the setup describes it.
type System struct {
	// Node is the name of the node. It appears in warnings.
	Node string
	// Conf is the nixos_conf of the node.
	Conf string
	// Identity is the config_identity of the node. If it is set, nothing is evaluated.
	Identity string
	// Found may be nil. It gets the identity as soon as it is known, unless no system at all has to be evaluated. It
	// must not block. Several goroutines can call it at once.
	Found func(identity string)
}

// Identities returns a store path for each system that changes exactly when the system changes. A store
// path or a .drv is its own identity. A .nix file and a member of a set, such as
// FLAKE#nixosConfigurations.NAME, are evaluated, and the identity is the derivation of the system. It is then
// in the store and protected from the garbage collector. Relative paths start at dir.
//
// Systems that did not change since an earlier call are not evaluated again; see cache.go. One process
// evaluates several systems of the same flake, as many as fit into the memory. A system that does not
// evaluate has an error and does not stop the others.
//
// A store path that is not on this machine is not checked, so that the result does not depend on the
// machine.
func (c *Client) Identities(ctx context.Context, dir string, systems []System) ([]string, []error) {
	ids, errs := make([]string, len(systems)), make([]error, len(systems))
	r := &identification{Client: c, dir: dir}
	evaluations := make([]*evaluation, len(systems)) // nil for those whose identity is known
	byConf := map[string]*evaluation{}
	for i, s := range systems {
		var e *evaluation
		if attr, err := parseFlakeAttr(s.Conf); err == nil && attr.flake != "" {
			c.useFlake(dir, attr.flake)
		}
		if ids[i], e, errs[i] = s.known(dir); e == nil {
			continue
		}
		if byConf[s.Conf] == nil {
			byConf[s.Conf] = e
			r.all = append(r.all, e)
		}
		evaluations[i] = byConf[s.Conf]
		evaluations[i].nodes = append(evaluations[i].nodes, s.Node)
		if s.Found != nil {
			evaluations[i].found = append(evaluations[i].found, s.Found)
		}
	}
	r.findKeys(ctx)
	r.warnOfUnseenFiles(ctx, r.all) // also for cached results
	missing := r.recall(ctx)
	for i, s := range systems {
		if e := evaluations[i]; e != nil && !slices.Contains(missing, e) {
			ids[i], errs[i] = e.identity, e.err
		}
		if len(missing) > 0 && s.Found != nil && ids[i] != "" && errs[i] == nil {
			s.Found(ids[i])
		}
	}
	r.evaluate(ctx, missing)
	r.remember(ctx, missing)
	r.reportWarnings()
	r.warnOfIgnoredConfig(ctx)
	for i, e := range evaluations {
		if e != nil {
			ids[i], errs[i] = e.identity, e.err
		}
	}
	return ids, errs
}

// Identity returns the identity of one system; see Identities.
func (c *Client) Identity(ctx context.Context, dir, conf, given string) (string, error) {
	ids, errs := c.Identities(ctx, dir, []System{{Conf: conf, Identity: given}})
	if errs[0] != nil {
		return "", fmt.Errorf("evaluating nixos_conf %q: %w", conf, errs[0])
	}
	return ids[0], nil
}

// known returns the identity of a system that needs no evaluation. For other systems, it returns
// the evaluation.
func (s System) known(dir string) (string, *evaluation, error) {
	conf := s.Conf
	switch {
	case IsStorePath(s.Identity):
		return s.Identity, nil, nil
	case s.Identity != "":
		return "", nil, fmt.Errorf("reading config_identity %q: it must be a store path", s.Identity)
	case strings.HasPrefix(conf, "-"):
		return "", nil, errors.New("it must not begin with a dash")
	case IsDerivation(conf):
		return conf, nil, nil
	case IsStorePath(conf) && !strings.HasSuffix(conf, ".nix"): // writeConfig writes expressions into the store
		return conf, nil, checkSystem(conf)
	case strings.Contains(conf, "#"):
		attr, err := parseFlakeAttr(conf)
		if err != nil {
			return "", nil, err
		}
		return "", &evaluation{attr: attr}, nil
	case strings.HasSuffix(conf, ".nix"):
		path := conf
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		path, err := filepath.Abs(path)
		if err == nil {
			_, err = os.Stat(path)
		}
		if err != nil {
			return "", nil, err
		}
		return "", &evaluation{file: path}, nil
	}
	return "", nil, fmt.Errorf("%w: it must be a store path, a .drv, a .nix file, or a system in a flake, such as FLAKE#nixosConfigurations.NAME", ErrNotSystem)
}

// Platform returns what a system is built for, such as "x86_64-linux", or "" if the system is not on
// this machine.
func Platform(system string) string {
	text, err := os.ReadFile(filepath.Join(system, "system"))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(text))
}

func checkSystem(path string) error {
	if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
		return nil // Build reports it
	}
	if _, err := os.Stat(filepath.Join(path, "bin/switch-to-configuration")); err != nil {
		return fmt.Errorf("%w: it has no bin/switch-to-configuration", ErrNotSystem)
	}
	return nil
}

// evaluation finds the identity of one system.
type evaluation struct {
	nodes []string
	found []func(identity string)
	// file is the absolute path of a .nix file. If it is empty, attr is the system.
	file string
	attr flakeAttr
	// describes means that the result is a description instead of an identity; see Describe. then may be the system, which
	// the same process evaluates next.
	describes bool
	then      *evaluation

	// key identifies the result in the cache. It is empty if the result cannot be cached.
	key string
	// impure is set if the result depends on more than the key.
	impure bool

	identity    string
	description json.RawMessage
	warnings    []string
	err         error
}

// announce passes the identity to those who wait for it, unless the evaluation has failed.
func (e *evaluation) announce() {
	for _, found := range e.found {
		if e.err == nil {
			found(e.identity)
		}
	}
}

// identification is one call of Identities.
type identification struct {
	*Client
	dir string
	all []*evaluation
	// what names an evaluation in the progress. The default is "system".
	what string

	mu              sync.Mutex // guards what follows
	evaluated, want int
	reported        time.Time
}

// evaluate evaluates systems, several at once.
func (r *identification) evaluate(ctx context.Context, systems []*evaluation) {
	r.want, r.reported = len(systems), time.Now()
	var running sync.WaitGroup
	flakes := map[string][]*evaluation{}
	for _, e := range systems {
		if e.file != "" {
			running.Go(func() { r.evaluateFile(ctx, e); e.announce() })
			continue
		}
		flake := e.attr.flake + e.attr.file + "#" + e.attr.attribute
		flakes[flake] = append(flakes[flake], e)
	}
	for _, systems := range flakes {
		r.warned.Store(configWarning{systems[0].attr.flake}, true) // Nix warns
		running.Go(func() { r.evaluateFlake(ctx, systems) })
	}
	running.Wait()
}

// reportProgress counts one more evaluated system, and reports that every few seconds.
func (r *identification) reportProgress() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.evaluated++
	if now := time.Now(); r.evaluated < r.want && now.Sub(r.reported) >= r.progressEvery {
		r.reported = now
		r.cfg.Events.Send(tfhosts.Event{
			Kind: tfhosts.EventStep, Op: "identify", Done: int64(r.evaluated), Total: int64(r.want),
			Message: fmt.Sprintf("evaluated %d of %s", r.evaluated, english.Plural(r.want, cmp.Or(r.what, "system"), "")),
		})
	}
}
