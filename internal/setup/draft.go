package setup

import (
	"cmp"
	_ "embed" // for FlakeHosts
	"encoding/json"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// FlakeHosts is a Nix function. It takes the outputs of a flake and returns the argument of NewDraft.
//
//go:embed draft.nix
var FlakeHosts string

// Files beside a setup file that does not exist yet.
const (
	FlakeFile = "flake.nix"
	HiveFile  = "hive.nix" // of colmena, without a flake
)

// Draft is a proposed setup file for the hosts of a flake.
type Draft struct {
	// Nodes are the hosts to deploy. The user has to add the address of those that have no Host.
	Nodes map[string]*DraftNode
	// Others are NixOS systems that colmena or deploy-rs does not deploy over SSH, such as laptops.
	Others map[string]*DraftNode
	// Present are the systems that the setup file already has; see Exclude.
	Present map[string]*DraftNode
	// Notes list settings of colmena or deploy-rs that the draft does not have.
	Notes []string
	// RawHive means that the flake has the output "colmena", but not "colmenaHive".
	RawHive bool
}

// DraftNode is a node in a new setup file. Settings with their default value are empty.
type DraftNode struct {
	NixosConf string        `json:"nixos_conf"`
	Host      string        `json:"host"`
	HostKey   string        `json:"host_key,omitempty"`
	Username  string        `json:"username,omitempty"`
	SSHOpts   []string      `json:"ssh_opts,omitempty"`
	Tags      []string      `json:"tags,omitempty"`
	Runner    *draftSetting `json:"runner,omitempty"`

	root bool // the user is root, and not only by default
}

type draftSetting struct {
	BuildOn string   `json:"build_on,omitempty"`
	Become  []string `json:"become,omitempty"`
	Guard   *bool    `json:"guard,omitempty"`
}

// DraftOptions are the options of NewDraft. Both are required.
type DraftOptions struct {
	// CheckOptions returns an error for unsupported OpenSSH options.
	CheckOptions func(options []string) error
	// Login returns the user that ssh logs in as if none is specified.
	Login func(host string) string
}

// deployedHost is a host of colmena or deploy-rs, as FlakeHosts returns it.
type deployedHost struct {
	Attribute       []string `json:"attribute"`
	Host            string   `json:"host"`
	User            *string  `json:"user"`
	Port            int      `json:"port"`
	Arguments       []string `json:"arguments"` // of ssh
	Tags            []string `json:"tags"`
	BuildOnTarget   bool     `json:"build_on_target"`
	Become          []string `json:"become"`
	AsksForPassword bool     `json:"asks_for_password"`
	NoGuard         bool     `json:"no_guard"`
	Unsupported     []string `json:"unsupported"` // settings of deploy-rs
	Keys            []string `json:"keys"`
	Profiles        []string `json:"profiles"` // except "system"
}

// NewDraft returns the draft for a flake. hosts is the result of FlakeHosts as JSON.
func NewDraft(hosts []byte, o DraftOptions) (*Draft, error) {
	var flake struct {
		Systems []string                `json:"systems"`
		Nodes   map[string]deployedHost `json:"nodes"`
		RawHive bool                    `json:"raw_hive"`
	}
	if err := json.Unmarshal(hosts, &flake); err != nil {
		return nil, fmt.Errorf("reading the hosts of the flake: %w", err)
	}
	d := &Draft{Nodes: map[string]*DraftNode{}, Others: map[string]*DraftNode{}, RawHive: flake.RawHive}
	used := map[string]bool{}
	for _, name := range tfhosts.SortedNames(flake.Nodes) {
		host := flake.Nodes[name]
		switch {
		case host.Attribute == nil:
			d.note(name, "left out, because nixosConfigurations does not have its system")
		case !nameForm.MatchString(name):
			d.note(name, "left out, because tf-hosts does not support its name")
		default:
			used[host.Attribute[len(host.Attribute)-1]] = true
			node := d.node(name, host, o)
			if host.Host == "" {
				d.Others[name] = node
				continue
			}
			d.Nodes[name] = node
		}
	}
	rest := d.Others
	if len(flake.Nodes) == 0 {
		rest = d.Nodes
	}
	for _, name := range flake.Systems {
		switch {
		case used[name]:
		case !nameForm.MatchString(name):
			d.note(name, "left out, because tf-hosts does not support its name")
		default:
			rest[name] = &DraftNode{NixosConf: flakeConf("nixosConfigurations", name)}
		}
	}
	return d, nil
}

func (d *Draft) note(name, text string) { d.Notes = append(d.Notes, name+": "+text) }

// node translates the settings of colmena or deploy-rs.
func (d *Draft) node(name string, host deployedHost, o DraftOptions) *DraftNode {
	n := &DraftNode{NixosConf: flakeConf(host.Attribute...), Host: host.Host}
	options, user, unknown := sshArguments(host.Arguments)
	if host.Port != 0 {
		n.setPort(strconv.Itoa(host.Port))
	}
	for _, option := range options {
		if err := o.CheckOptions([]string{option}); err != nil {
			unknown = append(unknown, option)
			continue
		}
		n.SSHOpts = append(n.SSHOpts, option)
	}
	if len(unknown) > 0 {
		d.note(name, "these arguments of ssh are not supported and left out: "+strings.Join(unknown, " "))
	}
	if host.User != nil {
		user = *host.User
	}
	if user == "" && host.Host != "" {
		user = o.Login(host.Host)
	}
	n.setUser(user)
	for _, tag := range host.Tags {
		if !nameForm.MatchString(tag) {
			d.note(name, fmt.Sprintf("tf-hosts does not support the tag %q", tag))
			continue
		}
		n.Tags = append(n.Tags, tag)
	}
	var runner draftSetting
	if host.BuildOnTarget {
		runner.BuildOn = "target"
	}
	if n.Username != "" && len(host.Become) > 0 && !slices.Equal(host.Become, []string{"sudo", "-H", "--"}) { // the default of colmena
		runner.Become = host.Become
	}
	if host.NoGuard {
		runner.Guard = new(bool)
	}
	if runner.BuildOn != "" || runner.Become != nil || runner.Guard != nil {
		n.Runner = &runner
	}
	if host.AsksForPassword {
		d.note(name, "sudo asks for a password: write it to a file, and set become_password_file in runner")
	}
	if len(host.Unsupported) > 0 {
		d.note(name, "these settings of deploy-rs are not supported and left out: "+strings.Join(host.Unsupported, ", "))
	}
	if len(host.Keys) > 0 {
		d.note(name, "tf-hosts does not upload deployment.keys: "+strings.Join(host.Keys, ", "))
	}
	if len(host.Profiles) > 0 {
		d.note(name, "tf-hosts deploys only the profile system, not "+strings.Join(host.Profiles, ", "))
	}
	return n
}

func (n *DraftNode) setUser(user string) {
	n.Username, n.root = user, user == "root"
	if n.root {
		n.Username = ""
	}
}

func (n *DraftNode) setPort(port string) {
	n.SSHOpts = slices.DeleteFunc(n.SSHOpts, func(o string) bool { return strings.HasPrefix(o, "Port=") })
	if port != "22" {
		n.SSHOpts = append([]string{"Port=" + port}, n.SSHOpts...)
	}
}

// SetAddress sets the host, and the user and the port if text has them: [USER@]HOST[:PORT].
func (n *DraftNode) SetAddress(text string) error {
	user, host, hasUser := cutUser(strings.TrimPrefix(text, "ssh://"))
	port := ""
	if h, p, err := net.SplitHostPort(host); err == nil { // an IPv6 address without a port is an error
		if !isPort(p) {
			return fmt.Errorf("invalid address %q: the port must be 1 to 65535", text)
		}
		host, port = h, p
	}
	if problem := cmp.Or(wordProblem(host), hostProblem(host), wordProblem(user)); problem != "" {
		return fmt.Errorf("invalid address %q: %s", text, problem)
	}
	if host == "" || hasUser && user == "" {
		return fmt.Errorf("invalid address %q: must be [USER@]HOST[:PORT]", text)
	}
	n.Host = host
	if hasUser {
		n.setUser(user)
	}
	if port != "" {
		n.setPort(port)
	}
	return nil
}

// cutUser splits [USER@]HOST.
func cutUser(address string) (user, host string, hasUser bool) {
	i := strings.LastIndexByte(address, '@')
	return address[:max(i, 0)], address[i+1:], i >= 0
}

// Exclude moves the systems that a setup file has to Present.
func (d *Draft) Exclude(f *File) {
	d.Present = map[string]*DraftNode{}
	for _, nodes := range []map[string]*DraftNode{d.Nodes, d.Others} {
		for name, n := range nodes {
			if f.has(name, n) {
				d.Present[name] = n
				delete(nodes, name)
				d.Notes = slices.DeleteFunc(d.Notes, func(note string) bool { return strings.HasPrefix(note, name+": ") })
			}
		}
	}
}

// Add returns the node of a system. If the system is one of the Others, it becomes a node.
func (d *Draft) Add(name string) (*DraftNode, error) {
	if n, ok := d.Others[name]; ok {
		delete(d.Others, name)
		d.Nodes[name] = n
	}
	if _, ok := d.Present[name]; ok {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "change its address in the setup file", fmt.Errorf("the setup file already has %q, and init does not change it", name))
	}
	n, ok := d.Nodes[name]
	if !ok {
		names := tfhosts.SortedNames(d.systems())
		hint := cmp.Or(tfhosts.Suggest(name, names), "the systems are: "+strings.Join(names, ", "))
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("the flake has no system %q", name))
	}
	return n, nil
}

// Select makes the selected systems the nodes, and no others. See tfhosts.Select.
func (d *Draft) Select(pattern string) error {
	systems := d.systems()
	names, err := tfhosts.Select(systems, []string{pattern})
	if err != nil {
		return err
	}
	for name := range systems {
		if !slices.Contains(names, name) {
			delete(d.Nodes, name)
		} else if d.Present[name] == nil {
			if _, err := d.Add(name); err != nil {
				return err
			}
		}
	}
	return nil
}

// systems returns all systems with their tags.
func (d *Draft) systems() map[string]tfhosts.SetupNode {
	all := map[string]tfhosts.SetupNode{}
	for _, nodes := range []map[string]*DraftNode{d.Nodes, d.Others, d.Present} {
		for name, n := range nodes {
			all[name] = tfhosts.SetupNode{Tags: n.Tags}
		}
	}
	return all
}

// Text returns the setup file.
func (d *Draft) Text() []byte {
	return append(marshal(struct {
		Version int                   `json:"version"`
		Nodes   map[string]*DraftNode `json:"nodes"`
	}{1, d.Nodes}, "", "  "), '\n')
}

var plainAttribute = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_'-]*$`)

// flakeConf returns the nixos_conf for an attribute of the flake beside the setup file.
func flakeConf(path ...string) string {
	quoted := make([]string, len(path))
	for i, name := range path {
		quoted[i] = name
		if !plainAttribute.MatchString(name) {
			quoted[i] = `"` + name + `"`
		}
	}
	return ".#" + strings.Join(quoted, ".")
}

// sshArguments translates arguments of ssh into options and a user. It leaves out flags that make
// no difference for a deploy, and returns unknown ones.
func sshArguments(arguments []string) (options []string, user string, unknown []string) {
	keys := map[byte]string{'b': "BindAddress", 'c': "Ciphers", 'i': "IdentityFile", 'J': "ProxyJump", 'm': "MACs", 'p': "Port"}
	for i := 0; i < len(arguments); i++ {
		word := arguments[i]
		if len(word) < 2 || word[0] != '-' {
			unknown = append(unknown, word)
			continue
		}
		flag, value := word[1], word[2:]
		if strings.IndexByte("BbcDEeFIiJLlmOopQRSWw", flag) >= 0 && value == "" && i+1 < len(arguments) {
			i++
			value = arguments[i]
		}
		switch {
		case flag == '4':
			options = append(options, "AddressFamily=inet")
		case flag == '6':
			options = append(options, "AddressFamily=inet6")
		case flag == 'l':
			user = value
		case flag == 'o':
			options = append(options, value)
		case keys[flag] != "":
			options = append(options, keys[flag]+"="+value)
		case strings.IndexByte("AaCnqTtvXxYy", flag) >= 0:
		default:
			unknown = append(unknown, strings.TrimSpace("-"+string(flag)+" "+value))
		}
	}
	return options, user, unknown
}
