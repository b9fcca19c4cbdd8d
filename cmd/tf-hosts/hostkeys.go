package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newHostKeysCommand(p *program) *cobra.Command {
	return &cobra.Command{
		Use:   "host-keys [NODE...]",
		Short: "print the host keys of your nodes, for the setup file",
		Long: `Prints the host keys of your nodes as JSON. Copy them to host_key in the setup
file, or use all of them in SSH_NODES. NODE is a name, a pattern, a @tag, or
!exclude. The default is all nodes. If a host has several keys, you get
the pinned or known one, otherwise the ed25519 key.

It stores nothing, and logs in only to jump hosts. An attacker on the network
could impersonate your host, so compare new and changed keys with the output of
this command on the host's console:
  ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub

stderr shows whether each key is pinned, known, new or changed. The exit code
is 1 if a key has changed, and 6 if tf-hosts cannot connect to a node.`,
		Example:           "  SSH_NODES=$(tf-hosts host-keys) tf-hosts plan\n  tf-hosts host-keys prod.app1",
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: p.completeNodes,
		RunE:              func(c *cobra.Command, args []string) error { return runHostKeys(c.Context(), p, args) },
	}
}

func runHostKeys(ctx context.Context, p *program, args []string) error {
	if len(args) == 0 {
		args = []string{"*"}
	}
	o := p.setupOptions(setup.Need{On: args})
	o.WithoutSecrets, o.WithoutInvalidHostKeys = true, true
	s, err := setup.Load(ctx, o)
	if err != nil {
		return err
	}
	names, err := bootstrap.SelectNodes(s, args)
	if err != nil {
		return err
	}
	keys, failed, err := askForHostKeys(ctx, p, s, names)
	if err != nil {
		return err
	}
	return printHostKeys(p, names, keys, failed)
}

// askForHostKeys returns the host key of each node, or the reason why there is none.
func askForHostKeys(ctx context.Context, p *program, s *tfhosts.Setup, names []string) (keys []remote.HostKey, failed []error, err error) {
	conns, err := p.newReadOnlyConnections(s, nil)
	if err != nil {
		return nil, nil, err
	}
	set := nodes.Of(s)
	keys = make([]remote.HostKey, len(names))
	failed = make([]error, len(names))
	tfhosts.Each(len(names), s.Runner.AtOnce(), func(i int) {
		var target remote.Target
		if target, failed[i] = set[names[i]].Target(); failed[i] == nil {
			keys[i], failed[i] = conns.pool.HostKey(ctx, target)
		}
	})
	if err := conns.close(); err != nil {
		return nil, nil, err
	}
	if ctx.Err() != nil {
		return nil, nil, context.Cause(ctx)
	}
	return keys, failed, nil
}

// printHostKeys prints the keys on stdout, and on stderr whether they are known.
func printHostKeys(p *program, names []string, keys []remote.HostKey, failed []error) error {
	type pin struct {
		HostKey string `json:"host_key"`
	}
	pins := map[string]pin{}
	changed, unreached := 0, 0
	for i, name := range names {
		if failed[i] != nil {
			unreached++
			p.log.Event(tfhosts.Event{Kind: tfhosts.EventError, Node: name, Message: tfhosts.Printable(failed[i].Error())})
			continue
		}
		pins[name] = pin{keys[i].Pin}
		e := tfhosts.Event{Kind: tfhosts.EventNotice, Node: name, Op: "hostkey", Message: describeKey(keys[i])}
		if keys[i].Status == remote.KeyChanged {
			changed++
			e.Kind = tfhosts.EventWarning
		}
		p.log.Event(e)
	}
	if err := printJSON(p.stdout, "the host keys", pins); err != nil {
		return err
	}
	var errs []error
	if changed > 0 {
		errs = append(errs, tfhosts.WithExit(tfhosts.ExitFailed,
			tfhosts.Advise("before you pin it, compare it with the key on the host", tfhosts.Shell("ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub")),
			fmt.Errorf("%s changed", english.Plural(changed, "host key has", "host keys have"))))
	}
	if unreached > 0 {
		errs = append(errs, tfhosts.WithExit(tfhosts.ExitNodesFailed, "",
			fmt.Errorf("could not read the host keys of %d of %s", unreached, english.Plural(len(names), "node", ""))))
	}
	return errors.Join(errs...)
}

// describeKey describes whether a key is pinned, known, new or changed.
func describeKey(k remote.HostKey) string {
	switch k.Status {
	case remote.KeyPinned:
		return k.Fingerprint + " is the pinned key"
	case remote.KeyKnown:
		return k.Fingerprint + " is in known_hosts, but not pinned"
	case remote.KeyChanged:
		return k.Fingerprint + " has changed: expected " + strings.Join(k.Want, " or ")
	}
	return k.Fingerprint + " is new: no key is pinned or in known_hosts"
}
