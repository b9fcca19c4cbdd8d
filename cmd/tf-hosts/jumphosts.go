package main

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// jumpHosts returns the nodes of a setup for use as jump hosts. It reads a node of nodes_from that is not selected only
// when a login needs it, because a circuit or the OpenSSH configuration can name a jump host, too.
func (p *program) jumpHosts(s *tfhosts.Setup) remote.Nodes {
	if s.Path == "" { // "run" without a setup
		return nil
	}
	known := nodes.JumpHosts(s)
	_, err := os.Stat(s.Path)
	isDraft := errors.Is(err, fs.ErrNotExist)
	if isDraft || !s.HasUnread() {
		return func(context.Context, string) (map[string]remote.Node, error) { return known, nil }
	}
	client := p.nixClient(s.Runner.NixOptions)
	options := p.setupOptions(setup.Need{})
	options.Path = s.Path
	options.WithoutSecrets = true
	options.Nix = func([]string) *nix.Client { return client }
	return func(ctx context.Context, need string) (map[string]remote.Node, error) {
		if need != "*" && s.Nodes[need].Unread == nil {
			return known, nil
		}
		o := options
		o.Need.On = []string{need}
		more, err := setup.Load(ctx, o)
		if err != nil {
			return nil, err
		}
		return nodes.JumpHosts(more), nil
	}
}
