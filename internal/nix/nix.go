// Package nix runs the Nix command line tools to evaluate, build, compare and copy systems. No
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
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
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
	// Options are added to every command line, for example "--option", "sandbox", "false".
	Options []string
	// RootsDir is the directory of the garbage collector roots that protect derivations and
	// outputs. If it is empty, nothing is protected.
	RootsDir string
	// CacheDir is the directory with the identities of earlier runs. If it is empty, every system is
	// evaluated.
	CacheDir string
	// Events gets warnings and the progress.
	Events tfhosts.Events
}

// Client runs Nix. It may be used by several goroutines at once.
type Client struct {
	cfg Config
	*shared
}

// shared is what a client has in common with those that WithEvents returns.
type shared struct {
	closures    sync.Map // store path to []Path
	evaluations evaluations
	warned      sync.Map // texts of the warnings that were reported
	sources     sync.Map // directory and flake to func() string; see source

	settingsOnce sync.Once
	settingsHash string
	// progressEvery is the least time between two reports about the progress of evaluations.
	progressEvery time.Duration
}

// New returns a Client.
func New(cfg Config) *Client {
	return &Client{cfg: cfg, shared: &shared{progressEvery: 5 * time.Second}}
}

// WithEvents returns the same client with another function for its events.
func (c *Client) WithEvents(events tfhosts.Events) *Client {
	cfg := c.cfg
	cfg.Events = events
	return &Client{cfg: cfg, shared: c.shared}
}

// ErrNotInstalled means that the Nix tools were not found.
var ErrNotInstalled = errors.New("nix is not installed")

// commandError is a tool that failed.
type commandError struct {
	tool   string
	stderr string
	err    error
}

func (e *commandError) Error() string {
	if text := errorText(e.stderr); text != "" {
		return e.tool + ": " + text
	}
	return fmt.Sprintf("%s: %v", e.tool, e.err)
}

func (e *commandError) Unwrap() error { return e.err }

// errorText returns the error message in the output of a Nix tool, at most 20 lines. Newer
// versions print a trace before the message, and half of it is about our own expression.
func errorText(stderr string) string {
	const most = 20
	stderr = strings.TrimSpace(stderr)
	i := strings.LastIndex("\n"+stderr, "\nerror:")
	if i < 0 {
		return strings.Join(tfhosts.LastLines(stderr, most), "\n")
	}
	text := strings.TrimSpace(strings.TrimPrefix(stderr[i:], "error:"))
	if strings.HasPrefix(text, "…") {
		if _, message, ok := strings.Cut(text, "\n       error:"); ok {
			text = message
		}
	}
	text, _, _ = strings.Cut(text, "\n(use '--show-trace'")
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[:min(most, len(lines))], "\n")
}

// argv returns the command line of a tool.
func (c *Client) argv(tool string, args ...string) []string {
	argv := []string{tool}
	if c.cfg.BinDir != "" {
		argv[0] = filepath.Join(c.cfg.BinDir, tool)
	}
	if tool == "nix" {
		argv = append(argv, "--extra-experimental-features", "nix-command flakes")
	}
	argv = append(argv, c.cfg.Options...)
	return append(argv, args...)
}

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

// runIn runs a command in a directory. It calls onLine, if it is set, for each line of stderr.
func (c *Client) runIn(ctx context.Context, dir string, argv []string, onLine func(string)) (result, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), c.cfg.Env...)
	// A builder that is still running keeps our pipes open. Do not wait for it.
	cmd.WaitDelay = 5 * time.Second
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	var stdout, stderr bytes.Buffer
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if onLine != nil {
		cmd.Stderr = io.MultiWriter(&stderr, lines.New(func(line []byte) error {
			onLine(strings.TrimSuffix(string(line), "\n"))
			return nil
		}))
	}
	err := cmd.Run()
	res := result{stdout: stdout.String(), stderr: stderr.String()}
	if cmd.ProcessState != nil {
		if usage, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage); ok {
			res.peakKiB = int(usage.Maxrss)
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
	}
	return res, &commandError{tool: tool, stderr: res.stderr, err: err}
}

// IsStorePath reports whether p is the path of something directly in the Nix store.
func IsStorePath(p string) bool {
	name, ok := strings.CutPrefix(p, DefaultStore+"/")
	return ok && len(name) > 33 && name[32] == '-' && !strings.Contains(name, "/")
}

// IsDerivation reports whether p is the store path of a derivation.
func IsDerivation(p string) bool { return IsStorePath(p) && strings.HasSuffix(p, ".drv") }

// Version returns the version of Nix, such as "2.8.0".
func (c *Client) Version(ctx context.Context) (string, error) {
	out, err := c.run(ctx, "nix", "--version")
	if err != nil {
		return "", fmt.Errorf("asking nix for its version: %w", err)
	}
	fields := strings.Fields(out)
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
