package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// pinHostKeys adds the missing host keys to a draft. text is the setup file at path with the draft, but without these keys. changed is
// the error about keys that have changed, which the caller returns after it has written the others.
func pinHostKeys(ctx context.Context, p *program, draft *setup.Draft, path string, text []byte) (changed, err error) {
	s, names, err := loadForHostKeys(ctx, p, path, text, slices.Concat(tfhosts.SortedNames(draft.Nodes), tfhosts.SortedNames(draft.Present)))
	if err != nil {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("correct the flake or the setup file, or leave a system out", tfhosts.Cmd("init", "--on", "!NAME")),
			fmt.Errorf("using the hosts of the flake: %w", err))
	}
	names = slices.DeleteFunc(names, func(name string) bool { // apply pins the keys of machines in their file
		isPinned := s.Nodes[name].HostKey != "" && p.env.Value("TF_HOSTS_ON") == "" // whoever names a node wants to see its key
		return isPinned || s.Machines[name].ID != "" && s.Nodes[name].HostKey == ""
	})
	keys, err := readHostKeys(ctx, p, s, names)
	if err != nil {
		return nil, err
	}
	for name, key := range keys {
		switch {
		case key.Status == remote.KeyChanged, key.Status == remote.KeyPinned:
		case draft.Nodes[name] != nil:
			draft.Nodes[name].HostKey = key.Pin
		case draft.Present[name] != nil:
			draft.Set(name, "host_key", key.Pin)
		}
	}
	if len(keys) < len(names) {
		p.log.Notice("", tfhosts.Advise("to pin the missing keys when their hosts answer", tfhosts.Cmd("init")).Say(`for a host that is often off, set "optional": true`)...)
	}
	return errChanged(keys), nil
}

// printHostKeys prints the host keys of a setup that init cannot change, in the form of SSH_NODES.
func printHostKeys(ctx context.Context, p *program, path string) error {
	s, names, err := loadForHostKeys(ctx, p, path, nil, []string{"*"})
	if err != nil {
		return err
	}
	if _, err := bootstrap.SelectNodes(s, p.onOrAll()); err != nil {
		return err
	}
	keys, err := readHostKeys(ctx, p, s, names)
	if err != nil {
		return err
	}
	pins := map[string]map[string]string{}
	for name, key := range keys {
		pins[name] = map[string]string{"host_key": key.Pin}
	}
	if err := cmp.Or(printJSON(p.stdout, "the host keys", pins), errChanged(keys)); err != nil || len(keys) == len(names) {
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, "", fmt.Errorf("could not read the host keys of %d of %d nodes", len(names)-len(keys), len(names)))
}

// loadForHostKeys reads a setup with the settings of some nodes, and returns those of them that --on selects and that have an address.
func loadForHostKeys(ctx context.Context, p *program, path string, text []byte, candidates []string) (*tfhosts.Setup, []string, error) {
	o := p.setupOptions(setup.Need{On: candidates, IfBroken: setup.LeaveUnread})
	o.Path, o.Text, o.WithoutSecrets, o.WithoutInvalidHostKeys, o.MayBeEmpty, o.Events = path, text, true, true, true, nil // NewDraft has warned
	s, err := setup.Load(ctx, o)
	if err != nil {
		return nil, nil, err
	}
	return s, slices.DeleteFunc(tfhosts.Matching(s.Nodes, p.onOrAll()), func(name string) bool {
		n := s.Nodes[name]
		return n.Host == "" || n.Runner.Local || tfhosts.IsNoAddress(n.Host)
	}), nil
}

// readHostKeys shows and returns the key of each node whose host answers. It logs in only to jump hosts.
func readHostKeys(ctx context.Context, p *program, s *tfhosts.Setup, names []string) (map[string]remote.HostKey, error) {
	if len(names) == 0 {
		return nil, nil
	}
	p.log.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "init", Message: "reading the host keys"})
	conns, err := p.newReadOnlyConnections(s, nil)
	if err != nil {
		return nil, err
	}
	set, answers, failed := nodes.Of(s), make([]remote.HostKey, len(names)), make([]error, len(names))
	tfhosts.All(len(names), func(i int) {
		var target remote.Target
		if target, failed[i] = set[names[i]].Target(); failed[i] == nil {
			answers[i], failed[i] = conns.pool.HostKey(ctx, target)
		}
	})
	if err := cmp.Or(conns.close(), context.Cause(ctx)); err != nil {
		return nil, err
	}
	keys := map[string]remote.HostKey{}
	for i, name := range names {
		e := tfhosts.Event{Kind: tfhosts.EventWarning, Node: name, Op: "hostkey"}
		if failed[i] != nil {
			e.Message = tfhosts.Printable(failed[i].Error())
		} else {
			e.Kind, e.Message, keys[name] = tfhosts.EventNotice, s.Nodes[name].Destination()+" "+describeKey(answers[i]), answers[i]
		}
		p.log.Event(e)
	}
	if slices.ContainsFunc(names, func(name string) bool { key, ok := keys[name]; return ok && key.Status == remote.KeyNew }) {
		p.log.Notice("", tfhosts.Advise("to compare the new keys, run this on each host", tfhosts.Shell(printFingerprint))...)
	}
	return keys, nil
}

const printFingerprint = "ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub"

// describeKey returns the fingerprint of a key, and whether it is new or has changed.
func describeKey(k remote.HostKey) string {
	switch k.Status {
	case remote.KeyNew:
		return k.Fingerprint + " (new)"
	case remote.KeyChanged:
		return k.Fingerprint + " (changed; expected " + strings.Join(k.Want, " or ") + ")"
	}
	return k.Fingerprint
}

// errChanged returns an error with each key that has changed, or nil.
func errChanged(keys map[string]remote.HostKey) error {
	var errs []error
	for _, name := range tfhosts.SortedNames(keys) {
		if keys[name].Status == remote.KeyChanged {
			hint := tfhosts.Advise("compare its fingerprint on the host's console", tfhosts.Shell(printFingerprint)).
				Advise("if it is the same, set this for "+name, tfhosts.Shell(fmt.Sprintf(`"host_key": %q`, keys[name].Pin)))
			errs = append(errs, tfhosts.WithExit(tfhosts.ExitFailed, hint, fmt.Errorf("the host key of %s has changed", name)))
		}
	}
	return errors.Join(errs...)
}
