package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// nameForm is the same as the pattern in the schema.
var nameForm = regexp.MustCompile(`^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$`)

// urlPassword matches a URL with a password. A user alone is common: git+ssh://git@example.org.
var urlPassword = regexp.MustCompile(`://[^/?#]*:[^/?#]*@`)

// sshEntry has the SSH settings from one source. Empty settings do not override others.
type sshEntry struct {
	Username loginName   `json:"username"`
	Host     string      `json:"host"`
	KeyFile  string      `json:"key_file"`
	HostKey  string      `json:"host_key"`
	SSHOpts  optionsList `json:"ssh_opts"`
}

// loginName is the value of username. null stands for tfhosts.OwnLogin.
type loginName string

// UnmarshalJSON never fails, because the schema has already reported other types.
func (n *loginName) UnmarshalJSON(data []byte) error {
	*n = tfhosts.OwnLogin
	_ = json.Unmarshal(data, (*string)(n)) // null leaves the value as it is
	return nil
}

// optionsList is the value of ssh_opts: a list, or a string with a list in JSON.
type optionsList struct {
	options []string // nil if it is not set
	problem string
}

// UnmarshalJSON never fails. The loader reports o.problem.
func (o *optionsList) UnmarshalJSON(data []byte) error {
	*o = optionsList{}
	var text string
	if json.Unmarshal(data, &text) == nil {
		if text != "" && json.Unmarshal([]byte(text), &o.options) != nil {
			*o = optionsList{problem: fmt.Sprintf("%q is not a JSON list of strings", text)}
		}
		return nil
	}
	// If an item is not a string, the schema has already reported it.
	_ = json.Unmarshal(data, &o.options)
	return nil
}

// field is a value, and where it comes from.
type field struct{ value, where string }

// set replaces the value, unless the new one is empty.
func (f *field) set(value, where string) {
	if value != "" {
		*f = field{value, where}
	}
}

// identity has the SSH settings of a node from all sources.
type identity struct {
	username, host, keyFile, hostKey field
	options                          optionsList
	optionsFrom                      string // where the options come from
	prepended                        int    // how many options come before those of optionsFrom
}

// override replaces the settings that e has.
func (id *identity) override(e sshEntry, where string) {
	id.username.set(string(e.Username), where+".username")
	id.host.set(e.Host, where+".host")
	id.keyFile.set(e.KeyFile, where+".key_file")
	id.hostKey.set(e.HostKey, where+".host_key")
	if e.SSHOpts.options != nil || e.SSHOpts.problem != "" {
		id.options, id.optionsFrom = e.SSHOpts, where+".ssh_opts"
	}
}

// nodes reads the nodes of the file, and those of nodes_from.
func (l *loader) nodes(ctx context.Context, doc document, fromFlake map[string]*flakeNode) error {
	var byEnv map[string]sshEntry
	where := l.env.source("SSH_NODES")
	if text := l.env.Value("SSH_NODES"); text != "" {
		if err := l.embedded(where, "/$defs/ssh_nodes", text, &byEnv); err != nil {
			return err
		}
	}
	all := map[string]*flakeNode{}
	for name, entry := range doc.Nodes {
		if !entry.disabled() && (entry.NixosConf != "" || len(doc.NodesFrom) == 0) {
			all[name] = &flakeNode{}
		}
	}
	maps.Copy(all, fromFlake)
	for _, name := range tfhosts.SortedNames(byEnv) {
		if _, inFile := doc.Nodes[name]; !inFile && all[name] == nil && (fromFlake != nil || len(doc.NodesFrom) == 0) {
			l.found.add(member(where, name), "there is no such node", tfhosts.Suggest(name, tfhosts.SortedNames(all)))
		}
	}

	l.setup.Nodes = make(map[string]tfhosts.SetupNode, len(all))
	taken := make(map[string]string)
	var here []string
	for _, name := range tfhosts.SortedNames(all) {
		from, entry, at := all[name], doc.Nodes[name], member("$.nodes", name)
		id := l.identity(doc, name, from, byEnv[name])
		hasNoAddress := id.host.value == "" && from.unread == nil
		awaitsMachine := entry.Local == nil && from.ssh.Host != "" // identity has dropped the default address of a hive
		if isLocal(entry, from) && hasNoAddress && !awaitsMachine {
			id.host.value = tfhosts.NoAddress(name)
		}
		var unread error
		switch {
		case from.unread != nil && (id.host.value == "" || !from.mayGuess):
			if id.host.value, unread = "", from.unread; from.mayGuess {
				unread = tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("to reach it without the flake, set its address and user",
					tfhosts.Shell(fmt.Sprintf(`export SSH_NODES='{%q: {"host": "ADDRESS", "username": "USER"}}'`, name))), unread)
			}
		case from.deferred != nil:
			id.host.value = ""
		case from.conf != "" && entry.NixosConf == "" && (id.host.value+doc.Machines == "" || from.notNixOS):
			if slices.Contains(tfhosts.Selectors(l.options.Need.On), name) {
				l.options.Events.Warn("nodes", fmt.Sprintf("%s is not a node, because it has no address or no NixOS system", from.conf))
			}
			continue
		default:
			l.checkIdentity(at, id)
			if inFlake := id.host.value == from.ssh.Host && from.conf != ""; !inFlake {
				l.found.checkPlace(at, id, taken)
			} else if l.options.Need.IfBroken != UseLastGood { // a copied file must not keep you from your hosts
				l.found.checkPlace(from.conf, id, taken)
			}
		}
		l.checkEntry(at, name, entry, from.conf)
		keys := maps.Collect(maps.All(from.keys))
		maps.Copy(keys, entry.Keys)
		settings := mergeSettings(mergeSettings(from.runner, l.setup.Runner.NodeSettings), l.nodeSettings(at+".runner", entry.Runner))
		settings.Install = l.install(at+".install", entry.Install)
		node := tfhosts.Node{
			NixosConf:      cmp.Or(entry.NixosConf, from.conf),
			ConfigIdentity: entry.ConfigIdentity,
			Username:       id.username.value,
			Host:           id.host.value,
			KeyFile:        l.path(id.keyFile.where, id.keyFile.value),
			HostKey:        strings.TrimSpace(id.hostKey.value), // a final line break must not change the trigger
			SSHOpts:        tfhosts.EncodeOptions(id.options.options),
		}
		settings.Local = isLocal(entry, from) && l.options.isHostOf(ctx, name, node)
		if settings.Local {
			here = append(here, name)
		} else if isLocal(entry, from) && node.Host != "" && isNamedAfter(name, l.options.Here) {
			l.options.Events.Notice(whyNotLocal(name, node))
		}
		l.setup.Nodes[name] = tfhosts.SetupNode{
			Node:          node,
			Unread:        unread,
			Deferred:      from.deferred,
			AwaitsMachine: unread == nil && id.host.value == "",
			Group:         entry.Group,
			Tags:          slices.Concat(from.tags, entry.Tags),
			Keys:          l.keys(at+".keys", keys),
			Installs:      entry.Install != nil,
			Optional:      entry.Optional,
			Runner:        settings,
		}
	}
	l.checkOneIsHere(here)
	return nil
}

// identity returns the SSH settings of a node. They come from several sources, each of which overrides the one before:
// the defaults, the flake, "ssh" in the file, SSH_USER, the node, its machine, SSH_NODES (spec 004, FR-013).
func (l *loader) identity(doc document, name string, from *flakeNode, byEnv sshEntry) identity {
	id := identity{username: field{value: "root"}}
	flake := from.ssh
	flake.SSHOpts = optionsList{}
	if doc.Machines != "" && flake.Host == name { // colmena's default, which may resolve to any host before the machine exists
		flake.Host = ""
	}
	id.override(flake, from.conf)
	id.override(doc.SSH, "$.ssh")
	id.username.set(l.env.Value("SSH_USER"), l.env.source("SSH_USER"))
	id.override(doc.Nodes[name].sshEntry, member("$.nodes", name))
	if id.username.value == tfhosts.OwnLogin { // SSH_USER is how you name your own login
		id.username.set(l.env.Value("SSH_USER"), l.env.source("SSH_USER"))
	}
	machine := l.setup.Machines[name]
	id.override(sshEntry{Host: machine.Host, HostKey: machine.HostKey}, member(filepath.Base(l.setup.MachinesFile), name))
	id.override(byEnv, member(l.env.source("SSH_NODES"), name))
	if own := machineOptions(machine); byEnv.SSHOpts.options != nil {
		id.options.options = slices.Concat(id.options.options, own)
	} else {
		id.options.options, id.prepended = slices.Concat(own, id.options.options), len(own)
	}
	// Keep the options of the flake, such as its port. The first value of an option counts.
	id.options.options = slices.Concat(id.options.options, from.ssh.SSHOpts.options)
	if text, _ := hostKeyProblem(id.hostKey.value); text != "" && l.options.WithoutInvalidHostKeys {
		id.hostKey.value = ""
	}
	return id
}

// checkEntry checks the name and the system of a node. flakeConf is its system in nodes_from, or "".
func (l *loader) checkEntry(at, name string, entry nodeEntry, flakeConf string) {
	if !nameForm.MatchString(name) {
		l.found.add(at, "invalid name", "use letters, digits, - and _, with single dots between the parts")
	}
	if entry.NixosConf+flakeConf == "" && !l.found.has(at+".nixos_conf") {
		l.found.add(at+".nixos_conf", "missing", "")
	}
	l.checkNoPassword(at+".nixos_conf", entry.NixosConf)
}

func (l *loader) checkNoPassword(where, flake string) {
	if urlPassword.MatchString(flake) {
		l.found.add(where, "must not contain a password, which the plan and the state would show", "use access-tokens or netrc-file in nix.conf, or a credential helper of git")
	}
}

// checkPlace reports two nodes on the same host. They would overwrite each other.
func (p *problems) checkPlace(at string, id identity, taken map[string]string) {
	if id.host.value == "" {
		return
	}
	host, options := id.host.value, id.options.options
	if name, ok := option(options, "HostName"); ok {
		host = name
	}
	port, _ := option(options, "Port")
	port = cmp.Or(port, "22")
	jump, _ := option(options, "ProxyJump")
	command, _ := option(options, "ProxyCommand")
	place := strings.ToLower(strings.Trim(host, "[]"))
	key := strings.Join([]string{place, port, jump, command}, "\x00")
	if other, ok := taken[key]; ok {
		p.add(at+".host", fmt.Sprintf("same host and port as %s: %s port %s", other, place, port), `to leave one of them out, set its "enable" to false`)
		return
	}
	taken[key] = at
}
