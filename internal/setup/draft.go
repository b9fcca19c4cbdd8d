package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Files beside a setup file that does not exist yet.
const (
	FlakeFile = "flake.nix"
	HiveFile  = "hive.nix" // of colmena, without a flake
)

const systemsOutput = ".#nixosConfigurations"

// Draft is what "tf-hosts init" adds to a setup file.
type Draft struct {
	// NodesFrom is empty if the file already has it, or if the flake has neither a hive nor deploy.nodes.
	NodesFrom []string
	// Nodes are the hosts to deploy. The user has to add the address of those that NeedAddress.
	Nodes map[string]*DraftNode
	// Others are NixOS systems that colmena or deploy-rs does not deploy over SSH, such as laptops.
	Others map[string]*DraftNode
	// Present are the systems that the setup file already has.
	Present map[string]*DraftNode
	// Omissions name what the flake has, but tf-hosts does not deploy.
	Omissions []string
	// Changes has the settings to set in entries of the file, by node and key.
	Changes map[string]map[string]any
	// HasMachines means that the setup has the setting "machines", so a node needs no address.
	HasMachines bool
	// disabled are the nodes of NodesFrom that must not be deployed.
	disabled []string
	// renames means that a node of deploy-rs does not have the name of a system.
	renames bool
}

// DraftNode is an entry in "nodes". Settings that have their default value, or that come from the flake, are empty.
type DraftNode struct {
	Enable    *bool    `json:"enable,omitempty"`
	NixosConf string   `json:"nixos_conf,omitempty"`
	Local     bool     `json:"local,omitempty"`
	Host      string   `json:"host,omitempty"`
	HostKey   string   `json:"host_key,omitempty"`
	Username  string   `json:"username,omitempty"`
	SSHOpts   []string `json:"ssh_opts,omitempty"`

	traits nix.Traits
	root   bool       // the user is root, and not only by default
	from   *flakeNode // nil unless it is in nodes_from
}

// NeedsAddress reports whether the node is not local, and neither the entry nor the flake has an address.
func (n *DraftNode) NeedsAddress() bool {
	return n.Host == "" && !n.Local && (n.from == nil || n.from.ssh.Host == "" && !n.from.local)
}

// Set sets a key in the entry that the file has for a node.
func (d *Draft) Set(node, key string, value any) {
	if d.Changes[node] == nil {
		d.Changes[node] = map[string]any{}
	}
	d.Changes[node][key] = value
}

// NewDraft returns the draft for the flake or hive beside the setup file at o.Path. file is nil if that file does not
// exist. Of nodes_from, it evaluates only the new nodes that o.Need selects.
func NewDraft(ctx context.Context, o Options, file *File) (*Draft, error) {
	file = cmp.Or(file, &File{})
	doc := file.doc
	path, err := filepath.Abs(o.Path)
	if err != nil {
		return nil, fmt.Errorf("finding setup %q: %w", o.Path, err)
	}
	client := o.Nix(doc.Runner.NixOptions)
	d := &Draft{Nodes: map[string]*DraftNode{}, Others: map[string]*DraftNode{}, Present: map[string]*DraftNode{}, Changes: map[string]map[string]any{}}
	d.HasMachines = doc.Machines != ""
	l := loader{options: o, env: o.Env, setup: &tfhosts.Setup{Path: path, Dir: filepath.Dir(path)}}
	if l.checker, err = newChecker(); err != nil {
		return nil, err
	}
	if err := l.machines(ctx, doc.Machines); err != nil {
		return nil, err
	}
	found, err := findNodes(ctx, client, l.setup.Dir, tfhosts.Selectors(o.Need.On))
	if err != nil {
		return nil, err
	}
	systems := tfhosts.SortedNames(found.systems)
	if d.Omissions = found.omissions; len(doc.NodesFrom) == 0 {
		doc.NodesFrom, d.NodesFrom = found.sets, found.sets
	}
	for name := range doc.Nodes {
		d.Present[name] = &DraftNode{}
		l.options.Need.On = append(l.options.Need.On, "!"+name)
	}
	fromFlake, err := l.readFlake(ctx, doc)
	if err = cmp.Or(err, l.found.err(path)); err != nil {
		return nil, err
	}
	broken := map[string]error{}
	for _, name := range tfhosts.SortedNames(fromFlake) {
		from := fromFlake[name]
		d.renames = d.renames || strings.Contains(from.conf, "#deploy.") && !from.notNixOS && !slices.Contains(systems, name)
		switch n := (&DraftNode{from: from, Local: l.looksLocal(doc, name, from) && !from.local}); {
		case d.Present[name] != nil:
			if entry := doc.Nodes[name]; d.NodesFrom != nil && entry.NixosConf+entry.Host != "" {
				o.Events.Warn("init", fmt.Sprintf("the setup file overrides what the flake says about %q", name), tfhosts.Say("to follow the flake, keep only host_key there")...)
			}
		case from.notNixOS, file.deploys(from.conf), file.deploys(nix.NodeConf(systemsOutput, name)): // or under another name
			d.disabled = append(d.disabled, name)
		case from.unread != nil && !errors.Is(from.unread, ErrNotSelected):
			broken[name] = from.unread
		case from.unread == nil && !slices.Contains(systems, name) && client.IsOtherProfile(ctx, l.setup.Dir, from.conf):
			o.Events.Warn("init", name+": left out, because it has no NixOS system")
			d.disabled = append(d.disabled, name)
		case from.unread == nil && n.NeedsAddress() && !d.HasMachines:
			d.Others[name] = n
		default:
			d.Nodes[name] = n
		}
	}
	if err := nix.JoinFailures(broken, strconv.Quote); err != nil {
		if len(d.Nodes)+len(d.Present) == 0 {
			return nil, tfhosts.WithExit(tfhosts.ExitFailed, "", err)
		}
		o.Events.Warn("init", err.Error(), tfhosts.Say(`fix the node and run the same command again, or set its "enable" to false in the setup file`)...)
	}
	for _, name := range systems {
		switch n := (&DraftNode{NixosConf: found.systems[name], Local: l.looksLocal(doc, name, &flakeNode{}) && !d.renames}); {
		case fromFlake[name] != nil, d.Present[name] != nil:
		case !nameForm.MatchString(name):
			o.Events.Warn("init", fmt.Sprintf("%q is left out, because tf-hosts does not support its name", name))
		case file.deploys(n.NixosConf):
			d.Present[name] = n
		case len(doc.NodesFrom) > 0 && !n.Local:
			d.Others[name] = n
		default:
			d.Nodes[name] = n
		}
	}
	d.readTraits(ctx, client.WithEvents(nil), l.setup.Dir, found.systems, o)
	return d, nil
}

// readTraits evaluates the traits of the new systems that are selected, and moves the images to the Others. systems has the nixos_conf of each.
func (d *Draft) readTraits(ctx context.Context, client *nix.Client, dir string, systems map[string]string, o Options) {
	all := maps.Clone(d.Nodes)
	maps.Copy(all, d.Others)
	names, _ := tfhosts.Select(d.systems(), o.Need.On) // Select reports the error
	names = slices.DeleteFunc(names, func(name string) bool { return all[name] == nil })
	if len(names) > 0 {
		o.Events.Step("init", "evaluating "+tfhosts.SomeOf(names))
	}
	tfhosts.All(len(names), func(i int) {
		n := all[names[i]]
		conf := systems[names[i]] // a node of deploy-rs has only the derivation of its system
		if n.from != nil && n.from.unread == nil && conf == "" {
			conf = n.from.conf
		}
		n.traits, _ = client.Traits(ctx, dir, conf) // the first plan reports a system that does not evaluate
	})
	for name, n := range d.Nodes {
		if n.traits.IsImage && n.from == nil {
			n.Local = false
			d.Others[name] = n
			delete(d.Nodes, name)
		}
	}
}

// Images returns the Others that are installers or disk images.
func (d *Draft) Images() []string {
	return slices.DeleteFunc(tfhosts.SortedNames(d.Others), func(name string) bool { return !d.Others[name].traits.IsImage })
}

// SelfUpgrading returns the nodes that upgrade themselves. redeploy_drifted would undo each of their upgrades.
func (d *Draft) SelfUpgrading() []string {
	return slices.DeleteFunc(tfhosts.SortedNames(d.Nodes), func(name string) bool { return !d.Nodes[name].traits.UpgradesItself })
}

// HasSystem reports whether the flake or the Nix file in dir has a system with a name. It is for hints, so it ignores errors.
func HasSystem(ctx context.Context, client *nix.Client, dir, name string) bool {
	found, _ := findNodes(ctx, client, dir, []string{name})
	return found.systems[name] != ""
}

// findings are what a directory has to deploy.
type findings struct {
	// systems has the nixos_conf of each system by its name, and sets the entries for nodes_from.
	systems map[string]string
	sets    []string
	// omissions name what the flake has, but tf-hosts does not deploy.
	omissions []string
}

// findNodes looks at the flake in dir, or else at its hive, or else at its other Nix files.
func findNodes(ctx context.Context, client *nix.Client, dir string, wanted []string) (found findings, err error) {
	if exists(filepath.Join(dir, FlakeFile)) {
		if found, err = findInFlake(ctx, client, dir); err != nil {
			return found, tfhosts.WithExit(tfhosts.ExitFailed, "", fmt.Errorf("evaluating the flake in %q: %w", dir, err))
		}
	}
	if exists(filepath.Join(dir, HiveFile)) && len(found.sets) == 0 {
		found.sets = []string{HiveFile}
	}
	for _, file := range nix.SystemsFiles() {
		if exists(filepath.Join(dir, file)) && len(found.sets)+len(found.systems) == 0 && (file != "default.nix" || !exists(filepath.Join(dir, FlakeFile))) {
			if found.systems, err = client.SystemsInFile(ctx, dir, file, wanted...); err != nil {
				return found, tfhosts.WithExit(tfhosts.ExitFailed, "", fmt.Errorf("evaluating %q: %w", filepath.Join(dir, file), err))
			}
		}
	}
	return found, nil
}

func findInFlake(ctx context.Context, client *nix.Client, dir string) (found findings, _ error) {
	const hive, oldHive, deploy, clan = ".#colmenaHive", ".#colmena", ".#deploy.nodes", ".#clanInternals"
	notOurs := map[string]string{".#darwinConfigurations": "nix-darwin", ".#homeConfigurations": "home-manager", ".#systemConfigs": "system-manager"}
	outputs := append([]string{systemsOutput, hive, oldHive, deploy, clan}, tfhosts.SortedNames(notOurs)...)
	lists, failures := make([][]string, len(outputs)), make([]error, len(outputs))
	list := func(i int) { lists[i], failures[i] = client.Attributes(ctx, dir, outputs[i]) }
	list(0) // alone, so that Nix fetches the inputs once, and asks for their passphrase once
	if failures[0] == nil {
		tfhosts.All(len(outputs)-1, func(i int) { list(i + 1) })
	}
	found.systems = map[string]string{}
	for i, output := range outputs {
		switch names := lists[i]; {
		case output == oldHive && slices.Contains(found.sets, hive): // as in colmena, the newer output takes precedence
		case failures[i] != nil && output != clan && notOurs[output] == "":
			return found, failures[i]
		case len(names) == 0:
		case output == systemsOutput:
			for _, name := range names {
				found.systems[name] = nix.NodeConf(output, name)
			}
		case output == clan:
			found.omissions = append(found.omissions, `tf-hosts does not upload the secrets of clan; before a deploy that needs new ones, run "clan vars upload"`)
		case notOurs[output] != "":
			found.omissions = append(found.omissions, fmt.Sprintf("tf-hosts does not deploy %s; keep your tool for %s", notOurs[output], tfhosts.SomeOf(names)))
		default:
			found.sets = append(found.sets, output)
		}
	}
	return found, nil
}

// NeedsUser reports whether the node has an address, but neither that nor the flake names a user.
func (n *DraftNode) NeedsUser() bool {
	return n.Host != "" && n.Username == "" && !n.root && n.from == nil
}

// SetUser sets the user to log in as.
func (n *DraftNode) SetUser(user string) {
	n.Username, n.root = user, user == "root"
	if n.root && n.from == nil {
		n.Username = ""
	}
}

func (n *DraftNode) setPort(port string) {
	n.SSHOpts = slices.DeleteFunc(n.SSHOpts, func(o string) bool { return strings.HasPrefix(o, "Port=") })
	if port != "22" || n.from != nil {
		n.SSHOpts = append([]string{"Port=" + port}, n.SSHOpts...)
	}
}

// SetAddress sets the host, and the user and the port if text has them: [USER@]HOST[:PORT]. The node is then not local.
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
	n.Local = false
	if hasUser {
		n.SetUser(user)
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
		isUnnamedImage := slices.Contains(d.Images(), name) && !slices.Contains(tfhosts.Selectors([]string{pattern}), name)
		if !slices.Contains(names, name) || isUnnamedImage {
			if n := d.Nodes[name]; n != nil && n.from != nil && d.NodesFrom != nil { // a later init only pins host keys
				d.disabled = append(d.disabled, name)
			}
			delete(d.Nodes, name)
			delete(d.Changes, name)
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
			all[name] = tfhosts.SetupNode{Tags: cmp.Or(n.from, &flakeNode{}).tags}
		}
	}
	return all
}

// Skipped returns the Others that are not images, unless a node of deploy-rs may activate one of them under another name.
func (d *Draft) Skipped() []string {
	if d.renames {
		return nil
	}
	return slices.DeleteFunc(tfhosts.SortedNames(d.Others), func(name string) bool { return d.Others[name].traits.IsImage })
}

// Entries returns the new entries of "nodes". A node of nodes_from has none unless there is something to store.
func (d *Draft) Entries() map[string]*DraftNode {
	entries := map[string]*DraftNode{}
	for name, n := range d.Nodes {
		if n.Host+n.HostKey != "" || n.Local || d.HasMachines && n.NixosConf != "" {
			entries[name] = n
		}
	}
	for _, name := range d.disabled {
		entries[name] = &DraftNode{Enable: new(false)}
	}
	return entries
}

// nodesFrom returns the value of nodes_from, or nil.
func (d *Draft) nodesFrom() any {
	switch len(d.NodesFrom) {
	case 0:
		return nil
	case 1:
		return d.NodesFrom[0]
	}
	return d.NodesFrom
}

// Text returns a new setup file. As with other tools, its apply also deploys a host that somebody has changed.
func (d *Draft) Text() []byte {
	runner := map[string]bool{}
	if len(d.SelfUpgrading()) == 0 {
		runner["redeploy_drifted"] = true
	}
	return append(marshal(struct {
		Version   int                   `json:"version"`
		NodesFrom any                   `json:"nodes_from,omitempty"`
		Runner    map[string]bool       `json:"runner,omitempty"`
		Nodes     map[string]*DraftNode `json:"nodes"`
	}{1, d.nodesFrom(), runner, d.Entries()}, "", "  "), '\n')
}
