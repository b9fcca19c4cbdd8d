package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/internal/trust"
)

// isSet reports whether a variable is 1.
func isSet(env setup.Environment, variable string) (bool, error) {
	set, err := env.Bool(variable)
	return set, tfhosts.WithExit(tfhosts.ExitUsage, "unset "+variable+", or set it to 1", err)
}

// setupOptions returns the options to read the setup for a verb that needs these nodes of nodes_from.
func (p *program) setupOptions(need setup.Need) setup.Options {
	o := setup.Options{Env: p.env, CheckOptions: remote.CheckOptions, Nix: p.nixClient, Need: need, Here: setup.ThisMachine(), IsHere: isHere, Events: p.log.Event}
	if dir, err := stateDirOf(p.env); err == nil { // verbs that need the directory report the error
		o.StateDir = dir
	}
	return o
}

// isHere is setup.Options.IsHere.
func isHere(ctx context.Context, node tfhosts.Node) bool {
	target, err := remote.TargetOf("", node, tfhosts.NodeSettings{})
	return err == nil && remote.IsThisMachine(ctx, target, remote.Config{})
}

func (p *program) loadSetup(ctx context.Context, need setup.Need) (*tfhosts.Setup, error) {
	return setup.Load(ctx, p.setupOptions(need))
}

// loadWithoutSecrets reads the setup for a verb that does not connect to the state server.
func (p *program) loadWithoutSecrets(ctx context.Context, need setup.Need) (*tfhosts.Setup, error) {
	o := p.setupOptions(need)
	o.WithoutSecrets = true
	return setup.Load(ctx, o)
}

// onOrAll returns the selectors of --on, or one for all nodes.
func (p *program) onOrAll() []string { return []string{cmp.Or(p.env.Value("TF_HOSTS_ON"), "*")} }

// stateDirOf returns BOOTSTRAP_STATE_DIR, absolute.
func stateDirOf(env setup.Environment) (string, error) {
	dir, err := directory(env, "BOOTSTRAP_STATE_DIR", "XDG_STATE_HOME", ".local/state")
	return dir, cmp.Or(err, trust.CheckOwn(dir), checkWriters("BOOTSTRAP_STATE_DIR", dir))
}

// workDirOf returns the working directory of a setup.
func workDirOf(env setup.Environment, s *tfhosts.Setup) (string, error) {
	stateDir, err := stateDirOf(env)
	dir := workdir.Path(stateDir, s.Backend.Address)
	return dir, cmp.Or(err, trust.CheckOwn(dir), checkWriters("BOOTSTRAP_STATE_DIR", dir))
}

// cacheDirOf returns TF_HOSTS_CACHE, absolute.
func cacheDirOf(env setup.Environment) (string, error) {
	dir, err := directory(env, "TF_HOSTS_CACHE", "XDG_CACHE_HOME", ".cache")
	if err == nil && os.Geteuid() == 0 { // another user can only read a cache of root, which is enough
		err = trust.CheckOwn(dir)
	}
	return dir, cmp.Or(err, checkWriters("TF_HOSTS_CACHE", dir, filepath.Join(dir, "tofu"), filepath.Join(dir, "identities"), filepath.Join(dir, "logs")))
}

// checkWriters refuses directories that other users can write. variable chooses their place.
func checkWriters(variable string, dirs ...string) error {
	return tfhosts.WithExit(tfhosts.ExitUsage, "to use another directory, set "+variable, trust.Check(dirs...))
}

// directory returns the directory that a variable names, or tf-hosts in an XDG base directory.
func directory(env setup.Environment, variable, xdg, fallback string) (string, error) {
	if dir := env.Value(variable); dir != "" {
		return filepath.Abs(dir)
	}
	if base := env.Getenv(xdg); filepath.IsAbs(base) {
		return filepath.Join(base, "tf-hosts"), nil
	}
	home := env.Getenv("HOME")
	if home == "" {
		return "", tfhosts.WithExit(tfhosts.ExitUsage, "set "+variable, errors.New("neither HOME nor "+xdg+" is set"))
	}
	return filepath.Join(home, fallback, "tf-hosts"), nil
}

// nixClient returns the client that runs Nix with the nix_options of a setup, which may be nil, and the flags of the
// command line. Calls with the same options share what they have learned about flakes. Nothing is protected from the
// garbage collector without WithRoots.
func (p *program) nixClient(setupOptions []string) *nix.Client {
	cfg := nix.Config{Options: slices.Concat(setupOptions, p.nixFlags), Events: p.log.Event, Attend: p.attend}
	if p.nix != nil && slices.Equal(p.nixOptions, cfg.Options) {
		return p.nix
	}
	if dir, err := cacheDirOf(p.env); err == nil { // without a usable cache, every system is evaluated each time
		cfg.CacheDir, cfg.LogDir = filepath.Join(dir, "identities"), filepath.Join(dir, "logs")
	}
	p.nix, p.nixOptions = nix.New(cfg), cfg.Options
	return p.nix
}

// engineConfig returns where to look for OpenTofu, and whether to download it.
func engineConfig(p *program) (cfg tofu.FindConfig, err error) {
	cfg = tofu.FindConfig{Explicit: p.env.Value("TF_HOSTS_TOFU"), Environ: p.environ, Events: p.log.Event}
	if cfg.NoDownload, err = isSet(p.env, "TF_HOSTS_NO_DOWNLOAD"); err != nil {
		return cfg, err
	}
	cfg.CacheDir, err = cacheDirOf(p.env)
	return cfg, err
}

// colored reports whether OpenTofu should use colours on w.
func colored(env setup.Environment, w io.Writer) bool {
	off, err := env.Bool("NO_COLOR")
	return err == nil && !off && env.Getenv("TERM") != "dumb" && terminal.Is(w)
}

// setDeployFlags applies --reboot-if-needed, --install-bootloader and --allow to the nodes.
func setDeployFlags(env setup.Environment, s *tfhosts.Setup) error {
	for variable, turnOn := range map[string]func(*tfhosts.NodeSettings){
		"TF_HOSTS_REBOOT_IF_NEEDED":   func(n *tfhosts.NodeSettings) { n.RebootIfNeeded = new(true) },
		"TF_HOSTS_INSTALL_BOOTLOADER": func(n *tfhosts.NodeSettings) { n.InstallBootloader = true },
	} {
		set, err := isSet(env, variable)
		if err != nil {
			return err
		}
		for name, node := range s.Nodes {
			if set {
				turnOn(&node.Runner)
				s.Nodes[name] = node
			}
		}
	}
	allowed, err := consent.ParseAllowed(env.Value("TF_HOSTS_ALLOW"))
	for name, node := range s.Nodes {
		allowed.AddTo(&node.Runner, name)
		s.Nodes[name] = node
	}
	return err
}
