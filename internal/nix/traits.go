package nix

import (
	"context"
	_ "embed" // for traitsExpr
	"encoding/json"
	"fmt"
)

//go:embed traits.nix
var traitsExpr string

// Traits are what "tf-hosts init" needs to know about a system.
type Traits struct {
	// IsImage is set for an installer, or a disk image that is not meant for one host.
	IsImage bool
	// UpgradesItself is set if it has system.autoUpgrade or comin.
	UpgradesItself bool
}

// Traits evaluates the traits of the system with a nixos_conf, which is relative to dir.
func (c *Client) Traits(ctx context.Context, dir, conf string) (traits Traits, err error) {
	attr := flakeAttr{file: conf, setKind: systemsFile}
	if !isNixFile(conf) {
		if attr, err = parseFlakeAttr(conf); err != nil {
			return traits, err
		}
	}
	body := fmt.Sprintf("(%s) (builtins.foldl' (all: name: all.${name}) set.nodes %s)", traitsExpr, nixList(attr.name))
	argv, err := c.setArgv(ctx, dir, attr, "--json", body)
	if err != nil {
		return traits, err
	}
	res, err := c.evaluate(ctx, dir, argv)
	if err != nil {
		return traits, err
	}
	err = json.Unmarshal([]byte(res.stdout), &traits)
	return traits, err
}
