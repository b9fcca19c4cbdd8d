package nix

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Installation has the parts of a NixOS configuration that an installation needs beside the system.
type Installation struct {
	// Derivation and Output are those of the system. They are empty if nixos_conf has no configuration.
	Derivation, Output string
	// Disko is the script that erases, formats and mounts the disks, or "". It is built, and protected until Release.
	Disko string
	// Disks is disko.devices.disk. The script wipes those with Destroy, and formats only what is missing on the others.
	Disks []struct {
		Device  string
		Destroy bool
	}
	// HostKeys is services.openssh.hostKeys.
	HostKeys []struct{ Path, Type string }
}

const installationExpr = `(node: if node ? config.system.build.toplevel then with node.config.system; {
  derivation = build.toplevel.drvPath;
  output = build.toplevel.outPath;
  disko = build.diskoScript.drvPath or "";
  disks = map (disk: { device = toString disk.device; destroy = disk.destroy or true; }) (builtins.attrValues node.config.disko.devices.disk or { });
  hostKeys = map (key: { path = toString key.path; inherit (key) type; }) node.config.services.openssh.hostKeys or [ ];
} else { })`

// Installation evaluates the Installation of a nixos_conf. A store path, a derivation and a node of deploy-rs have an empty one.
func (c *Client) Installation(ctx context.Context, dir, conf string) (in Installation, err error) {
	_, e, err := System{Conf: conf}.known(dir)
	if e == nil {
		return in, err
	}
	var res result
	if e.file != "" {
		argv := c.argv("nix-instantiate", "--eval", "--strict", "--json", "--read-write-mode", "--argstr", "path", e.file, "-E",
			"{ path }: let v = import (/. + path); in "+installationExpr+" (if builtins.isFunction v then v { } else v)")
		restricted := strings.HasPrefix(e.file, DefaultStore+"/") && !c.readsAnything() // as in evaluateFile
		if restricted {
			res, err = c.evaluate(ctx, dir, slices.Concat(argv, onlyStore))
		}
		if !restricted || err != nil {
			res, err = c.evaluate(ctx, dir, argv)
		}
	} else {
		var argv []string
		body := installationExpr + " (builtins.foldl' (all: name: all.${name}) set.nodes " + nixList(e.attr.name) + ")"
		if argv, err = c.setArgv(ctx, dir, e.attr, "--json", body); err == nil {
			res, err = c.evaluate(ctx, dir, argv)
		}
	}
	if err == nil {
		err = json.Unmarshal([]byte(res.stdout), &in)
	}
	if err != nil {
		return in, fmt.Errorf("evaluating the disks and host keys of %q: %w", conf, err)
	}
	if drv := in.Disko; drv != "" {
		built, err := c.build(ctx, []string{drv}, func(string) error { return nil })
		in.Disko = built[drv].Out
		return in, cmp.Or(err, built[drv].Err)
	}
	return in, nil
}
