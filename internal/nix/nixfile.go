package nix

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// toplevelExpr returns the derivation of the system in a .nix file. The file may contain the result of
// a NixOS evaluation, a function that returns it and whose arguments have defaults, or the derivation
// itself. Many people first try a NixOS module, so there is a special error for it.
const toplevelExpr = `{ path, machines ? null }:
let
  v = import (/. + path);
  args = if builtins.isFunction v then builtins.functionArgs v else { };
  isModule = builtins.any (name: !(args.${name} or true)) [ "config" "lib" "options" "pkgs" ];
  given = if machines != null && args ? machines then { machines = builtins.fromJSON machines; } else { };
  w = if isModule then { } else if builtins.isFunction v then v given else v;
in
if w ? config.system.build.toplevel then w.config.system.build.toplevel
else if builtins.isAttrs w && (w.type or null) == "derivation" then w
else throw ''
  ${if isModule then "it is a NixOS module, not a system" else "it is not a NixOS system, because it has no config.system.build.toplevel"}.
  To make a system from a module, set nixos_conf to a file like this:
  import <nixpkgs/nixos> { configuration = ./${baseNameOf path}; }''`

// onlyStore are options for an evaluation whose result depends only on files in the store. It sees no
// environment variables, as in a flake.
var onlyStore = []string{
	"--option", "restrict-eval", "true", "--option", "allowed-uris", "", "--option", "nix-path", "",
	"-I", "tf-hosts-store=" + DefaultStore,
}

// evaluateFile evaluates the system of a .nix file. A file in the store, such as those of writeConfig,
// is evaluated without access to anything else, so that the result can be cached. If that fails, it is
// evaluated again like any other file.
func (r *identification) evaluateFile(ctx context.Context, e *evaluation) {
	defer r.reportProgress()
	if strings.HasPrefix(e.file, DefaultStore+"/") && !e.impure && !r.readsAnything() {
		if e.err = r.instantiate(ctx, e, onlyStore); e.err == nil || ctx.Err() != nil {
			return
		}
		e.impure = true
	}
	e.err = r.instantiate(ctx, e, nil)
}

func (c *Client) instantiateArgv(path, root string, options []string) []string {
	argv := append(c.argv("nix-instantiate", "-E", toplevelExpr, "--argstr", "path", path), options...)
	if c.cfg.Values != "" {
		argv = append(argv, "--argstr", "machines", c.cfg.Values)
	}
	if root != "" {
		argv = append(argv, "--indirect", "--add-root", root)
	}
	return argv
}

// instantiate evaluates a file and protects the derivation in one step, so that the garbage collector
// cannot remove it in between.
func (r *identification) instantiate(ctx context.Context, e *evaluation, options []string) error {
	if r.cfg.RootsDir == "" {
		return r.instantiateOnly(ctx, e, options)
	}
	root, err := newRoot(r.cfg.RootsDir)
	if err != nil {
		return err
	}
	res, err := r.forSystems().evaluate(ctx, r.dir, r.instantiateArgv(e.file, root, options))
	if err != nil {
		return err
	}
	// Nix prints the root instead of the derivation. If there are several, it also made root-2 and so on.
	if made := strings.Fields(res.stdout); len(made) != 1 {
		var errs []error
		for i := range made {
			link := root
			if i > 0 {
				link = fmt.Sprintf("%s-%d", root, i+1)
			}
			errs = append(errs, os.Remove(link))
		}
		return errors.Join(append(errs, notOne(res.stdout))...)
	}
	drv, err := os.Readlink(root)
	if errors.Is(err, os.ErrNotExist) {
		// An apply that ran at the same time has released all roots of the derivation, also the new one,
		// before it could be read.
		if err := r.instantiateOnly(ctx, e, options); err != nil {
			return err
		}
		return r.addRoots(ctx, e.identity)
	}
	if err != nil {
		return fmt.Errorf("reading the root: %w", err)
	}
	e.identity, e.warnings = drv, nixosWarnings(res.stderr)
	return keepOneRoot(r.cfg.RootsDir, drv)
}

// instantiateOnly evaluates a file and does not protect the derivation.
func (r *identification) instantiateOnly(ctx context.Context, e *evaluation, options []string) error {
	res, err := r.forSystems().evaluate(ctx, r.dir, r.instantiateArgv(e.file, "", options))
	if err != nil {
		return err
	}
	e.identity, err = oneDerivation(res.stdout)
	e.warnings = nixosWarnings(res.stderr)
	return err
}

// oneDerivation returns the derivation that a tool printed.
func oneDerivation(printed string) (string, error) {
	drv := strings.TrimSpace(printed)
	// nix-instantiate adds "!" and the name of the output, unless it is "out".
	drv, _, _ = strings.Cut(drv, "!")
	if !IsDerivation(drv) {
		return "", notOne(drv)
	}
	return drv, nil
}

func notOne(printed string) error {
	return fmt.Errorf("%w: it evaluates to %q instead of one derivation", ErrNotSystem, strings.TrimSpace(printed))
}

// systemsExpr returns the attribute path of each system in a file, by the system's name. The file may be one system, a set of
// systems, or have nixosConfigurations, as with flake-compat.
const systemsExpr = `{ path, wanted }:
let
  v = import (/. + path);
  hasDefaults = builtins.all (x: x) (builtins.attrValues (builtins.functionArgs v));
  top = if !builtins.isFunction v then v else if hasDefaults then v { } else { };
  isSystem = x: (builtins.tryEval (x ? config && (x ? options || x ? config.system.build.toplevel))).value;
  isWanted = name: wanted == [ ] || builtins.elem name wanted || !builtins.all (name: top ? ${name}) wanted;
  pathsIn = prefix: builtins.mapAttrs (name: _: prefix ++ [ name ]);
in
if !builtins.isAttrs top then { }
else if isSystem top then { ${top.config.networking.hostName or "nixos"} = [ ]; }
else if top ? nixosConfigurations then pathsIn [ "nixosConfigurations" ] top.nixosConfigurations
else if top ? outputs.nixosConfigurations then pathsIn [ "outputs" "nixosConfigurations" ] top.outputs.nixosConfigurations
else pathsIn [ ] (removeAttrs top (builtins.filter (name: !(isWanted name && isSystem top.${name})) (builtins.attrNames top)))`

// SystemsInFile returns the nixos_conf of each system in one of the SystemsFiles in dir, by the system's name. If the file has all
// wanted names, it evaluates no other system, and may leave those out.
func (c *Client) SystemsInFile(ctx context.Context, dir, file string, wanted ...string) (map[string]string, error) {
	res, err := c.evaluate(ctx, dir, c.argv("nix-instantiate", "--eval", "--strict", "--json", "--read-write-mode", "-E", systemsExpr,
		"--arg", "wanted", nixList(wanted), "--argstr", "path", filepath.Join(dir, file)))
	if err != nil {
		return nil, err
	}
	var paths map[string][]string
	if err := json.Unmarshal([]byte(res.stdout), &paths); err != nil {
		return nil, fmt.Errorf("reading the systems of %q: %w", file, err)
	}
	confs := map[string]string{}
	for name, path := range paths {
		if confs[name] = file; len(path) > 0 {
			path[len(path)-1] = quoteAttribute(name)
			confs[name] += "#" + strings.Join(path, ".")
		}
	}
	return confs, nil
}
