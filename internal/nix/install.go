package nix

import (
	"cmp"
	"context"
	_ "embed" // the expression
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Installation has the parts of a NixOS configuration that an installation needs beside the system.
type Installation struct {
	// Derivation and Output are those of the system. They are empty if nixos_conf has no configuration.
	Derivation, Output string
	// Disko is the script that erases, formats and mounts the disks, or "". It is built, unless InstallOptions.OnHost leaves
	// it a derivation. It is protected until Release.
	Disko string
	// Disks is disko.devices.disk. The script wipes those with Destroy, and formats only what is missing on the others.
	Disks []struct {
		Device  string
		Destroy bool
	}
	// HostKeys is services.openssh.hostKeys.
	HostKeys []struct{ Path, Type string }
	// Encrypted are the volumes that the script encrypts. Hooks has the commands that the user has added to the script.
	Encrypted []EncryptedVolume
	Hooks     []string
	// Substituters and TrustedKeys are from nix.settings.
	Substituters, TrustedKeys []string
}

// EncryptedVolume is a LUKS device, a ZFS dataset or a bcachefs of disko.
type EncryptedVolume struct {
	Name string
	// Asks: disko reads its password from a terminal.
	Asks bool
	// Files are the key files that disko reads in the installer.
	Files []string
}

// InstallOptions choose the disko script of an Installation.
type InstallOptions struct {
	// OnHost: the host builds the script.
	OnHost bool
	// NoDeps: the script uses the programs of the installer.
	NoDeps bool
}

//go:embed install.nix
var installationFunction string

// Installation evaluates the Installation of a nixos_conf. A store path, a derivation and a node of deploy-rs have an empty one.
func (c *Client) Installation(ctx context.Context, dir, conf string, opts InstallOptions) (in Installation, err error) {
	installationExpr := fmt.Sprintf("(node: (%s).storedValue ((%s) %t node))", sourcesExpr, installationFunction, opts.NoDeps)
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
	if drv := in.Disko; drv != "" && opts.OnHost {
		return in, c.addRoots(ctx, drv)
	} else if drv != "" {
		built, err := c.build(ctx, []string{drv}, func(string) error { return nil })
		in.Disko = built[drv].Out
		return in, cmp.Or(err, built[drv].Err)
	}
	return in, nil
}
