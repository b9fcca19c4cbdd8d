package setup

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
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

// nodes reads the nodes. Their SSH settings come from several sources, each of which overrides
// the one before: the defaults, "ssh" in the file, SSH_USER, the node, SSH_NODES (spec 004, FR-013).
func (l *loader) nodes(doc document) error {
	var byEnv map[string]sshEntry
	where := l.env.source("SSH_NODES")
	if text := l.env.Value("SSH_NODES"); text != "" {
		if err := l.embedded(where, "/$defs/ssh_nodes", text, &byEnv); err != nil {
			return err
		}
	}
	for _, name := range tfhosts.SortedNames(byEnv) {
		if _, ok := doc.Nodes[name]; !ok {
			l.found.add(member(where, name), "there is no such node", tfhosts.Suggest(name, tfhosts.SortedNames(doc.Nodes)))
		}
	}

	l.setup.Nodes = make(map[string]tfhosts.SetupNode, len(doc.Nodes))
	taken := make(map[string]string)
	for _, name := range tfhosts.SortedNames(doc.Nodes) {
		entry := doc.Nodes[name]
		at := member("$.nodes", name)
		if !nameForm.MatchString(name) {
			l.found.add(at, "invalid name", "use letters, digits, - and _, with single dots between the parts")
		}
		if urlPassword.MatchString(entry.NixosConf) {
			l.found.add(at+".nixos_conf", "must not contain a password, which the plan and the state would show", "use access-tokens or netrc-file in nix.conf, or a credential helper of git")
		}
		id := identity{username: field{value: "root"}}
		id.override(doc.SSH, "$.ssh")
		id.username.set(l.env.Value("SSH_USER"), l.env.source("SSH_USER"))
		id.override(entry.sshEntry, at)
		if id.username.value == tfhosts.OwnLogin { // SSH_USER is how you name your own login
			id.username.set(l.env.Value("SSH_USER"), l.env.source("SSH_USER"))
		}
		id.override(byEnv[name], member(where, name))
		if text, _ := hostKeyProblem(id.hostKey.value); text != "" && l.options.WithoutInvalidHostKeys {
			id.hostKey.value = ""
		}

		l.checkIdentity(at, id)
		l.found.checkPlace(at, id, taken)
		l.setup.Nodes[name] = tfhosts.SetupNode{
			Node: tfhosts.Node{
				NixosConf:      entry.NixosConf,
				ConfigIdentity: entry.ConfigIdentity,
				Username:       id.username.value,
				Host:           id.host.value,
				KeyFile:        l.path(id.keyFile.where, id.keyFile.value),
				HostKey:        strings.TrimSpace(id.hostKey.value), // a final line break must not change the trigger
				SSHOpts:        tfhosts.EncodeOptions(id.options.options),
			},
			Group:  entry.Group,
			Tags:   entry.Tags,
			Keys:   l.keys(at+".keys", entry.Keys),
			Runner: l.nodeSettings(at+".runner", entry.Runner),
		}
	}
	return nil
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
		p.addf(at+".host", "same host and port as %s: %s port %s", other, place, port)
		return
	}
	taken[key] = at
}
