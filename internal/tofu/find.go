package tofu

import (
	"cmp"
	"context"
	"crypto/sha256"
	"debug/buildinfo"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/go-version"
	"github.com/hashicorp/hc-install/fs"
	"github.com/hashicorp/hc-install/product"
	"github.com/hashicorp/terraform-exec/tfexec"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/trust"
)

// minTofu is the oldest version that works. Before 1.12.0, OpenTofu keeps the lock of an http backend when it
// is interrupted at a prompt (opentofu#3624).
const minTofu = "1.12.0"

// ErrNoEngine reports that no OpenTofu was found, or only one that is too old.
var ErrNoEngine = errors.New("no usable OpenTofu")

// errTooOld is the ErrNoEngine of an engine that is too old.
var errTooOld = fmt.Errorf("%w: too old", ErrNoEngine)

// Engine is an OpenTofu executable.
type Engine struct {
	// Path is absolute.
	Path string
	// Resolved is Path without symbolic links. /proc/PID/exe shows it, unless Path is a script.
	Resolved string
	// Fingerprint contains the path, size and time of the file, so it changes when the file does.
	Fingerprint string
	// Version is such as "1.12.6". If it is empty, each Runner asks for it.
	Version string
}

// FindConfig is where Find looks, and what it accepts.
type FindConfig struct {
	// Explicit is the value of TF_HOSTS_TOFU. If it is set, Find looks nowhere else.
	Explicit string
	// CacheDir is the cache directory of tf-hosts. Get downloads OpenTofu to its tofu/, and tools/deps
	// builds it there. Get also notes the version of each engine there.
	CacheDir string
	// NoDownload is TF_HOSTS_NO_DOWNLOAD=1.
	NoDownload bool
	// Environ is the environment in which an engine is asked for its version.
	Environ []string
	// Events reports a download.
	Events tfhosts.Events

	// releases is for tests; zero is those of OpenTofu.
	releases releases
}

// Find finds OpenTofu: Explicit, or else tofu on PATH, or else the newest one in the cache. If none
// of them is new enough, the error wraps ErrNoEngine. It asks each engine for its version, and writes nothing.
func Find(ctx context.Context, cfg FindConfig) (*Engine, error) {
	return cfg.find(ctx, func(ctx context.Context, e *Engine) (string, error) { return e.askVersion(ctx, cfg.Environ) })
}

// versionFunc returns the version of an engine, or an error if it is too old.
type versionFunc func(context.Context, *Engine) (string, error)

func (cfg FindConfig) find(ctx context.Context, versionOf versionFunc) (*Engine, error) {
	if cfg.Explicit != "" {
		path, err := filepath.Abs(cfg.Explicit)
		if err != nil {
			return nil, fmt.Errorf("finding the engine %q of TF_HOSTS_TOFU: %w", cfg.Explicit, err)
		}
		found, err := (&fs.AnyVersion{ExactBinPath: path}).Find(ctx)
		if err != nil {
			return nil, fmt.Errorf("finding the engine %q of TF_HOSTS_TOFU: %w: not an executable file", cfg.Explicit, ErrNoEngine)
		}
		return cfg.accept(ctx, found, versionOf)
	}
	var paths []string
	onPath := &fs.AnyVersion{Product: &product.Product{Name: "tofu", BinaryName: func() string { return "tofu" }}}
	if found, err := onPath.Find(ctx); err == nil {
		paths = append(paths, found)
	}
	if found := newestBuild(cfg.CacheDir); found != "" {
		paths = append(paths, found)
	}
	var refused error
	for _, path := range paths {
		engine, err := cfg.accept(ctx, path, versionOf)
		if !errors.Is(err, ErrNoEngine) {
			return engine, err
		}
		refused = errors.Join(refused, err)
	}
	if refused != nil {
		return nil, refused
	}
	return nil, fmt.Errorf("finding tofu: %w: not in TF_HOSTS_TOFU, on PATH or in %q", ErrNoEngine, filepath.Join(cfg.CacheDir, "tofu"))
}

func (cfg FindConfig) accept(ctx context.Context, path string, versionOf versionFunc) (*Engine, error) {
	engine, err := newEngine(path)
	if err == nil && cfg.Explicit == "" && filepath.Dir(path) == filepath.Join(cfg.CacheDir, "tofu") { // the user chose all others
		err = trust.Check(path)
	}
	if err == nil {
		engine.Version, err = versionOf(ctx, engine)
	}
	if err != nil {
		return nil, err
	}
	return engine, nil
}

// cachedVersion returns the version of an engine that is new enough. It asks each file only once: the answer
// becomes the target of a link in the cache, which appears in one step.
func (cfg FindConfig) cachedVersion(ctx context.Context, e *Engine) (string, error) {
	if cfg.CacheDir == "" {
		return e.askVersion(ctx, cfg.Environ)
	}
	note := filepath.Join(cfg.CacheDir, "tofu", "versions", fmt.Sprintf("%.16x", sha256.Sum256([]byte(e.Fingerprint))))
	if noted, err := os.Readlink(note); err == nil && isNewEnough(noted) {
		return noted, nil
	}
	asked, err := e.askVersion(ctx, cfg.Environ)
	if err == nil && !e.isWrapper() && os.MkdirAll(filepath.Dir(note), 0o755) == nil {
		_ = os.Symlink(asked, note) // without a usable cache, the next run asks again
	}
	return asked, err
}

// isWrapper reports whether the file is not OpenTofu itself. The shim of a version manager, such as tenv or asdf, stays the same
// when its version changes.
func (e *Engine) isWrapper() bool {
	built, err := buildinfo.ReadFile(e.Resolved)
	return err != nil || built.Path != "github.com/opentofu/opentofu/cmd/tofu"
}

func isNewEnough(text string) bool {
	v, err := version.NewVersion(text)
	return err == nil && !v.Core().LessThan(version.Must(version.NewVersion(minTofu)))
}

// buildPrefix begins the name of a program in the cache. Its version follows.
const buildPrefix = "tofu-"

// newestBuild returns the newest program in the cache, or "".
func newestBuild(cacheDir string) (path string) {
	matches, _ := filepath.Glob(filepath.Join(cacheDir, "tofu", buildPrefix+"*")) // fails only if the pattern is malformed
	var newest *version.Version
	for _, m := range matches {
		v, err := version.NewVersion(strings.TrimPrefix(filepath.Base(m), buildPrefix))
		if err != nil {
			continue // a temporary file of a build under way
		}
		if newest == nil || v.GreaterThan(newest) {
			path, newest = m, v
		}
	}
	return path
}

func newEngine(path string) (*Engine, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		return nil, fmt.Errorf("finding the engine %q: %w", path, err)
	}
	info, err := os.Stat(resolved)
	if err != nil {
		return nil, fmt.Errorf("finding the engine %q: %w", path, err)
	}
	return &Engine{
		Path:        path,
		Resolved:    resolved,
		Fingerprint: fmt.Sprintf("%s %d %d", resolved, info.Size(), info.ModTime().UnixNano()),
	}, nil
}

// askVersion asks the engine for its version, and refuses one that is too old with ErrNoEngine.
func (e *Engine) askVersion(ctx context.Context, env []string) (string, error) {
	if strings.HasPrefix(filepath.Base(e.Resolved), "terraform") { // it ignores .tofu files, and has no -json-into
		return "", fmt.Errorf("checking %q: %w: Terraform is not supported", e.Path, ErrNoEngine)
	}
	variables := map[string]string{}
	for _, kv := range versionEnviron(env) {
		name, value, _ := strings.Cut(kv, "=")
		variables[name] = value
	}
	tf, err := tfexec.NewTerraform("/", e.Path) // without a launcher, and where it finds no lock file of providers
	if err == nil {
		err = tf.SetEnv(variables)
	}
	var got *version.Version
	if err == nil {
		got, _, err = tf.Version(ctx, false)
	}
	if err != nil {
		return "", fmt.Errorf("asking %q for its version: %w", e.Path, cmp.Or(context.Cause(ctx), err))
	}
	if !isNewEnough(got.String()) {
		return "", fmt.Errorf("checking %q: %w: version %s, at least %s is needed", e.Path, errTooOld, got, minTofu)
	}
	return got.String(), nil
}

// versionEnviron returns the environment of "tofu version": without the variables of OpenTofu and tf-hosts, since some
// are secrets.
func versionEnviron(env []string) []string {
	env = slices.DeleteFunc(slices.Clone(env), func(kv string) bool {
		return strings.HasPrefix(kv, "TF_") || strings.HasPrefix(kv, "CONN3X_")
	})
	return append(env, "TF_CLI_CONFIG_FILE="+os.DevNull)
}
