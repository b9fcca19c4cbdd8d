// Package doctor checks everything that a run needs: the tools, the setup, the working directory,
// the backend and each node. For each problem, it explains how to fix it.
//
// It changes nothing on a host, a backend or this machine. It takes the lock of the state and
// releases it again, and runs scripts that only read, over one connection for each host.
package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Level is the severity of a result.
type Level string

// A Warn does not stop a run. A Fail does, or will.
const (
	OK   Level = "ok"
	Warn Level = "warn"
	Fail Level = "fail"
)

// Result is the result of one check.
type Result struct {
	// Check is what was checked: "tofu", "backend lock", "node prod.app1 ssh".
	Check string `json:"check"`
	Level Level  `json:"level"`
	// Message is one line: lower case, no full stop, no secret.
	Message string `json:"message"`
	// Hint says what to do, with a command that can be pasted; empty for OK.
	Hint string `json:"hint,omitempty"`
}

// Config describes what to check. Without a Setup, only the tools are checked.
type Config struct {
	Setup *tfhosts.Setup
	// SetupErr is why there is no Setup.
	SetupErr error
	// On has the selectors of the nodes to check. The default is all nodes.
	On []string
	// StateDir is BOOTSTRAP_STATE_DIR.
	StateDir string
	// SelfBackend is BOOTSTRAP_SELF_BACKEND=1.
	SelfBackend bool
	Engine      tofu.FindConfig
	// Environ is the caller's environment.
	Environ []string
	Nix     *nix.Client
	// Pool connects to the nodes. The caller closes it.
	Pool *remote.Pool
	// Readable returns the state of a setup or group without its encryption. If it is nil, the key is not checked.
	Readable func(context.Context, *tfhosts.Setup, []byte) ([]byte, error)
	// Limit bounds each check; zero is one minute.
	Limit time.Duration
	// HintFlags is for the commands in hints.
	HintFlags tfhosts.HintFlags
}

// defaultLimit bounds one check.
const defaultLimit = time.Minute

// Run runs all checks in parallel and returns their results, sorted by Check. If ctx ends, the
// checks that it stops fail.
func Run(ctx context.Context, cfg Config) []Result {
	r := &run{Config: cfg, links: make(map[string]*link)}
	r.Limit = cmp.Or(r.Limit, defaultLimit)
	if cfg.Setup != nil {
		for name, node := range nodes.Of(cfg.Setup) {
			r.links[name] = &link{node: node}
		}
	}
	var wg sync.WaitGroup
	for _, check := range []func(context.Context){r.checkEnviron, r.checkTofu, r.checkNix, r.checkSSH, r.checkInstallers, r.checkSetup, r.checkWorkDir, r.checkBackend} {
		wg.Go(func() {
			ctx, cancel := r.limited(ctx)
			defer cancel()
			check(ctx)
		})
	}
	names := tfhosts.SortedNames(r.links)
	if cfg.Setup != nil && len(cfg.On) > 0 {
		names = tfhosts.Matching(cfg.Setup.Nodes, cfg.On)
	}
	tfhosts.All(len(names), func(i int) { r.checkNode(ctx, names[i]) })
	wg.Wait()
	r.hangUp()
	slices.SortFunc(r.results, func(a, b Result) int {
		return tfhosts.CompareNatural(a.Check+"\x00"+a.Message, b.Check+"\x00"+b.Message)
	})
	return r.results
}

// Failed counts the results that are Fail.
func Failed(results []Result) int {
	n := 0
	for _, r := range results {
		if r.Level == Fail {
			n++
		}
	}
	return n
}

type run struct {
	Config
	mu      sync.Mutex
	results []Result
	links   map[string]*link // by node; the map itself never changes
}

func (r *run) limited(ctx context.Context) (context.Context, context.CancelFunc) {
	return remote.WithLimit(ctx, r.Limit, fmt.Errorf("no answer within %v", r.Limit))
}

func (r *run) add(check string, level Level, message, hint string) {
	if level == OK {
		hint = ""
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.results = append(r.results, Result{Check: check, Level: level, Message: oneLine(message), Hint: oneLine(hint)})
}

// text returns a hint for a Result.
func (r *run) text(hint tfhosts.Hint) string { return hint.In(r.HintFlags).String() }

func oneLine(text string) string {
	lines := strings.FieldsFunc(text, func(c rune) bool { return c == '\n' || c == '\r' })
	for i := range lines {
		lines[i] = strings.TrimSpace(lines[i])
	}
	return strings.Join(lines, "; ")
}

// subject is a part of the setup that has its own results: the state, the state of a group, or a node.
type subject struct {
	*run
	// prefix begins the names of its checks, as in "node prod.app1 ".
	prefix string
	// group is empty unless the subject is the state of a group.
	group string
	// unused makes failures warnings, because nobody uses the subject.
	unused bool
}

func (s subject) text(hint tfhosts.Hint) string {
	return s.run.text(hint.In(tfhosts.HintFlags{Group: s.group}))
}

func (s subject) add(check string, level Level, message, hint string) {
	if level == Fail && s.unused {
		level = Warn
	}
	s.run.add(s.prefix+check, level, message, hint)
}

// Allowed difference between a clock and the clock of this machine.
const (
	skewWarn = 30 * time.Second
	skewFail = 5 * time.Minute
)

// addSkew adds a result for the clock of another machine, which showed the time at when the clock
// of this machine showed here.
func (s subject) addSkew(check string, at, here time.Time, hint string) {
	skew := at.Sub(here).Round(time.Second)
	level := OK
	switch {
	case skew.Abs() > skewFail:
		level = Fail
	case skew.Abs() > skewWarn:
		level = Warn
	}
	message := "agrees with this machine"
	switch {
	case skew > time.Second:
		message = fmt.Sprintf("%v ahead of this machine", skew)
	case skew < -time.Second:
		message = fmt.Sprintf("%v behind this machine", -skew)
	}
	s.add(check, level, message, hint)
}
