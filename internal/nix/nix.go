// Package nix runs the Nix command line tools to evaluate, build, compare and read systems. No
// other package runs them. It works with Nix 2.8 and newer.
//
// It never changes a profile or a host, and never writes the lock file of a flake.
//
//	c := nix.New(nix.Config{RootsDir: dir})
//	id, err := c.Identity(ctx, setup.Dir, "./app1.nix", "")
//	built, err := c.Build(ctx, []string{id})
package nix

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// DefaultStore is the directory that contains all store paths.
const DefaultStore = "/nix/store"

// Config configures a Client. The zero value runs the tools on PATH.
type Config struct {
	// BinDir is the directory of nix, nix-store and nix-instantiate. The default is PATH.
	BinDir string
	// Env is added to the environment, for example "NIX_REMOTE=local".
	Env []string
	// Options are flags of Nix, for example "--option", "sandbox", "false"; see Flags. Each command gets those
	// that it understands.
	Options []string
	// RootsDir is the directory of the garbage collector roots that protect derivations and
	// outputs. If it is empty, nothing is protected.
	RootsDir string
	// CacheDir is the directory with the identities of earlier runs. If it is empty, every system is
	// evaluated.
	CacheDir string
	// MachinesFile lists the remote builders, unless Options do. It may be empty.
	MachinesFile string
	// Values is a JSON object. A .nix file with a function gets it if it has the argument "machines". It may be empty.
	Values string
	// LogDir is the directory for the whole output of commands that fail. It may be empty.
	LogDir string
	// Events gets warnings and the progress.
	Events tfhosts.Events
	// Attend lets ssh and git ask for the login to a private input or a builder. It may be nil.
	Attend tfhosts.Attend
}

// Client runs Nix. It may be used by several goroutines at once.
type Client struct {
	cfg Config
	// secret is set by withoutOutput.
	secret bool
	// leavesWarnings is set by forSystems.
	leavesWarnings bool
	*shared
}

// shared is what a client has in common with those that its With methods return.
type shared struct {
	options    options
	optionsErr error

	closures    sync.Map // store path to []Path
	evaluations evaluations
	warned      sync.Map // texts of the warnings that were reported
	sources     sync.Map // directory and flake to *flakeSource
	originals   sync.Map // copy of a flake in the store to its directory
	results     sync.Map // memoKey to cached, from Describe
	colmena     evaluator
	oldPathInfo atomic.Bool // "nix path-info" has no --json-format

	settingsOnce       sync.Once
	settingsHash       string
	acceptsFlakeConfig bool

	logMu sync.Mutex
	log   string // the file, after the first failure

	// progressEvery is the least time between two reports about the progress of evaluations.
	progressEvery time.Duration
}

// New returns a Client. If CheckOptions refuses the options, every command fails.
func New(cfg Config) *Client {
	c := &Client{cfg: cfg, shared: &shared{progressEvery: 5 * time.Second}}
	c.options, c.optionsErr = parseOptions(cfg.Options)
	return c
}

// WithEvents returns the same client with another function for its events.
func (c *Client) WithEvents(events tfhosts.Events) *Client {
	other := *c
	other.cfg.Events = events
	return &other
}

// WithRoots returns the same client with another RootsDir.
func (c *Client) WithRoots(dir string) *Client {
	other := *c
	other.cfg.RootsDir = dir
	return &other
}

// WithSetup returns the same client with the MachinesFile and the Values of a setup.
func (c *Client) WithSetup(s *tfhosts.Setup) *Client {
	other := *c
	other.cfg.MachinesFile = s.Hive.MachinesFile
	if s.MachinesFile != "" {
		values, _ := json.Marshal(s.Machines) // they were read from JSON
		other.cfg.Values = string(values)
	}
	return &other
}

// withoutOutput returns the same client for evaluating a secret. Nothing that Nix prints reaches the log, an event or an error.
func (c *Client) withoutOutput() *Client {
	other := *c
	other.secret = true
	return &other
}

// forSystems returns the same client for a caller that reports the nixosWarnings of a successful evaluation itself, with their nodes.
func (c *Client) forSystems() *Client {
	other := *c
	other.leavesWarnings = true
	return &other
}

// ErrNotInstalled means that the Nix tools were not found.
var ErrNotInstalled = errors.New("nix is not installed")

// run runs a tool and returns its stdout.
func (c *Client) run(ctx context.Context, tool string, args ...string) (string, error) {
	res, err := c.runIn(ctx, "", c.argv(tool, args...), nil)
	return res.stdout, err
}

// result is the output of a tool, and the most memory that it used.
type result struct {
	stdout, stderr string
	peakKiB        int
}

// runIn runs a command in a directory. It calls onLine, if it is set, for each line of stderr. It reports the warnings
// and traces of evaluations, and fails if one has used an input that is not locked.
func (c *Client) runIn(ctx context.Context, dir string, argv []string, onLine func(string)) (result, error) {
	res, err := c.runFiltered(ctx, dir, argv, func(line string) string {
		if contention.MatchString(line) {
			return ""
		}
		if onLine != nil {
			onLine(line)
		}
		return line + "\n"
	})
	if slices.Contains(argv, "--show-trace") { // see argv
		c.reportMessages(res.stderr, c.leavesWarnings && err == nil)
		err = cmp.Or(unlockedInputs(dir, argv, res.stderr), err)
	}
	return res, err
}

// contention matches what Nix prints because several of our processes run at once. Errors and warnings leave it out.
var contention = regexp.MustCompile(`^waiting for another Nix process|^(?:warning|error \(ignored\)): .*SQLite database .* is busy`)

// colours matches the control sequences in the output of Nix and of builders.
var colours = regexp.MustCompile(`\x1b\[[0-9;?]*[a-zA-Z]`)

// runFiltered runs a command in a directory. filter returns the text to keep for each line of stderr.
func (c *Client) runFiltered(ctx context.Context, dir string, argv []string, filter func(string) string) (result, error) {
	if c.optionsErr != nil {
		return result{}, c.optionsErr
	}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), c.cfg.Env...)
	// A builder that is still running keeps our pipes open. Do not wait for it.
	cmd.WaitDelay = 5 * time.Second
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	var stdout, stderr bytes.Buffer
	cmd.Stdout = &stdout
	split := lines.New(func(line []byte) error {
		stderr.WriteString(filter(WithoutColours(strings.TrimSuffix(string(line), "\n"))))
		return nil
	})
	cmd.Stderr = split
	err := c.cfg.Attend.Run(cmd, nil)
	_ = split.Flush() // the function above never fails
	res := result{stdout: stdout.String(), stderr: stderr.String()}
	if cmd.ProcessState != nil {
		if usage, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage); ok {
			res.peakKiB = int(usage.Maxrss)
		}
		if runtime.GOOS == "darwin" { // its getrusage counts bytes
			res.peakKiB >>= 10
		}
	}
	tool := filepath.Base(argv[0])
	switch {
	case err == nil:
		return res, nil
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, os.ErrNotExist) && cmd.Process == nil:
		return res, fmt.Errorf("running %s: %w: %w", tool, ErrNotInstalled, err)
	case ctx.Err() != nil:
		return res, fmt.Errorf("running %s: %w", tool, context.Cause(ctx))
	case c.secret:
		return res, &commandError{tool: tool, text: "it failed; its output is not shown, because it can contain a secret", err: err}
	}
	text := errorText(c.withOriginals(res.stderr), c.options.given["--show-trace"])
	return res, &commandError{tool: tool, stderr: res.stderr, text: text, log: c.writeLog(tool, res.stderr), err: err}
}

// storePath has the characters that Nix allows in the hash and in the name.
var storePath = regexp.MustCompile(`^` + DefaultStore + `/[0-9a-df-np-sv-z]{32}-[0-9A-Za-z+._?=-]{1,211}$`)

// IsStorePath reports whether p is the path of something directly in the Nix store.
func IsStorePath(p string) bool { return storePath.MatchString(p) }

// ErrNotStorePath is the error of CheckStorePaths.
var ErrNotStorePath = errors.New("not a store path")

// CheckStorePaths returns an error unless each word is a store path. The tools of Nix would take other words for an option,
// a local file, or a flake to evaluate.
func CheckStorePaths(words ...string) error {
	for _, word := range words {
		if !IsStorePath(word) {
			return fmt.Errorf("%.300q is %w", word, ErrNotStorePath)
		}
	}
	return nil
}

// IsDerivation reports whether p is the store path of a derivation.
func IsDerivation(p string) bool { return IsStorePath(p) && strings.HasSuffix(p, ".drv") }

// Version returns the version of Nix, such as "2.8.0".
func (c *Client) Version(ctx context.Context) (string, error) {
	out, err := c.run(ctx, "nix", "--version")
	if err != nil {
		return "", fmt.Errorf("asking nix for its version: %w", err)
	}
	first, _, _ := strings.Cut(out, "\n") // Lix prints more lines
	fields := strings.Fields(first)
	if len(fields) == 0 {
		return "", fmt.Errorf("asking nix for its version: it printed %q", out)
	}
	return fields[len(fields)-1], nil
}

// CanEvaluate evaluates a trivial expression with both of the tools that Identity uses. That also
// needs the store, but adds nothing to it.
func (c *Client) CanEvaluate(ctx context.Context) error {
	for _, argv := range [][]string{{"nix-instantiate", "--eval", "-E", "1 + 1"}, {"nix", "eval", "--expr", "1 + 1"}} {
		out, err := c.run(ctx, argv[0], argv[1:]...)
		if err != nil {
			return fmt.Errorf("evaluating 1 + 1: %w", err)
		}
		if strings.TrimSpace(out) != "2" {
			return fmt.Errorf("evaluating 1 + 1: %s printed %q", argv[0], out)
		}
	}
	return nil
}
