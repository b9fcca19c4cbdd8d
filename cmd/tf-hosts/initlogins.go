package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// checkLogins tries the logins of the new nodes of a draft, and warns about those that fail. It chooses the user of a node that has none,
// unless the file has a username for all. text is the setup file at path with the draft.
func checkLogins(ctx context.Context, p *program, draft *setup.Draft, path string, text []byte, username string) error {
	if len(draft.Nodes) == 0 {
		return nil
	}
	s, names, err := loadForHostKeys(ctx, p, path, text, tfhosts.SortedNames(draft.Nodes))
	if err != nil {
		return err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return draft.Nodes[name] == nil })
	conns, err := p.newReadOnlyConnections(s, nil)
	if err != nil {
		return err
	}
	set := nodes.Of(s)
	failed := make([]error, len(names))
	tfhosts.All(len(names), func(i int) {
		n := draft.Nodes[names[i]]
		target, err := set[names[i]].Target()
		isFreeToChoose := n.NeedsUser() && username == "" && p.env.Value("SSH_USER") == ""
		try := func(user string) error {
			if n.HostKey == "" { // the host has not answered, which was reported
				return nil
			}
			target.User = user
			conn, err := conns.pool.Dial(ctx, target) // the pool closes it
			if err == nil && isFreeToChoose && !isAdministrator(ctx, conn) {
				return errNoAdministrator
			}
			return err
		}
		switch {
		case err != nil:
			failed[i] = err
		case isFreeToChoose:
			target.User = ""
			own, _ := conns.pool.Resolve(ctx, target) // the login has the same error
			var user string
			user, failed[i] = chooseUser(cmp.Or(own.User, "root"), try)
			n.SetUser(user)
		default:
			failed[i] = try(target.User)
		}
	})
	for i, name := range names {
		if failed[i] != nil && !errors.Is(failed[i], errNoAdministrator) && ctx.Err() == nil {
			hint := tfhosts.Say(`add your SSH key to that user, or set the node's "username" or "key_file" in ` + path)
			tfhosts.Events(p.log.Event).WarnAbout(name, "cannot log in: "+failed[i].Error(), hint)
		}
	}
	return cmp.Or(conns.close(), context.Cause(ctx))
}

// errNoAdministrator is only a guess, because sudo needs the password before it says whom it allows.
var errNoAdministrator = errors.New("the user probably cannot become root")

// isAdministrator reports whether the user of a login is in a group that may usually use sudo, or becomes root without a password.
func isAdministrator(ctx context.Context, conn *remote.Conn) bool {
	res, err := conn.Run(ctx, remote.Command{Script: "id -nG | grep -qwE 'root|wheel|sudo|admin'"})
	if err == nil && res.Code == 0 {
		return true
	}
	isRoot, _ := conn.TryRoot(ctx) // the first deploy explains a refusal
	return isRoot
}

// chooseUser returns the user that ssh would choose, unless that one cannot deploy and the host accepts root. The error is that of the result's login.
func chooseUser(ofSSH string, try func(user string) error) (string, error) {
	err := try(ofSSH)
	cannotDeploy := errors.Is(err, remote.ErrAuth) || errors.Is(err, errNoAdministrator)
	if cannotDeploy && ofSSH != "root" && try("root") == nil {
		return "root", nil
	}
	return ofSSH, err
}

// withInitHint gives the error about an unknown node another hint if the flake has a system with that name.
func (p *program) withInitHint(ctx context.Context, err error) error {
	unknown, ok := errors.AsType[tfhosts.NoMatchError](err)
	if !ok {
		return err
	}
	path, missing := setup.Find(p.env)
	dir, unresolved := filepath.Abs(filepath.Dir(path))
	if missing != nil || unresolved != nil || !setup.HasSystem(ctx, p.nixClient(nil).WithEvents(nil), dir, unknown.Pattern) {
		return err
	}
	hint := tfhosts.Advise(`unless its "enable" is false there, add it`, tfhosts.Cmd("init", unknown.Pattern))
	return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("%q is one of your NixOS systems, but not a node in %s", unknown.Pattern, path))
}
