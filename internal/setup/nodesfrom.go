package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Need says which nodes of nodes_from a verb needs, because each one takes a second or more to evaluate. All other nodes
// have only a name; see SetupNode.Unread. The zero value needs none.
type Need struct {
	// On are selectors, as for tfhosts.Select.
	On []string
	// IfBroken decides what happens if a node does not evaluate.
	IfBroken Broken
	// Systems means that the verb is going to evaluate the systems, too. The system of a single node is then evaluated
	// together with its settings.
	Systems bool
}

// Broken is what happens if the settings of a node do not evaluate.
type Broken int

const (
	// UseLastGood warns, and uses the settings that evaluated last on this machine. It is for verbs that must reach
	// a host in an emergency.
	UseLastGood Broken = iota
	// Fail returns the error.
	Fail
	// LeaveUnread is for init, and for a saved plan, which fails only if it deploys the node.
	LeaveUnread
	// lastGoodOrFail is UseLastGood for a selection by tags, which would silently miss a node without settings.
	lastGoodOrFail
)

// ErrNotSelected is the SetupNode.Unread of a node that Need does not select.
var ErrNotSelected = errors.New("its settings were not read, because it is not selected")

// stringList is a list of strings, or a single string.
type stringList []string

func (l *stringList) UnmarshalJSON(data []byte) error {
	var one string
	if json.Unmarshal(data, &one) == nil {
		*l = stringList{one}
		return nil
	}
	_ = json.Unmarshal(data, (*[]string)(l)) // the schema has already reported other types
	return nil
}

// nodeSet is a hive or deploy.nodes: an entry of nodes_from.
type nodeSet struct {
	ref  string
	meta hiveMeta
	// broken is the reason why no node evaluates.
	broken error
	// described and failed have the nodes that were evaluated.
	described map[string]json.RawMessage
	failed    map[string]error
}

// flakeReader reads the nodes of nodes_from.
type flakeReader struct {
	Options
	nix      *nix.Client
	dir      string
	sets     []*nodeSet
	lastGood *lastGood
	machines map[string]tfhosts.Machine
	// guessed are the errors of the sets and nodes whose last good settings are used.
	guessed map[string]error
}

// readFlake returns the nodes of nodes_from that the setup file does not disable, also those without an address.
func (l *loader) readFlake(ctx context.Context, doc document) (map[string]*flakeNode, error) {
	for _, ref := range doc.NodesFrom {
		if l.checkNoPassword("$.nodes_from", ref); !nix.IsNodeSet(ref) {
			l.found.add("$.nodes_from", fmt.Sprintf("%q is neither a hive nor the nodes of deploy-rs", ref), `use ".#colmenaHive", ".#colmena", "hive.nix" or ".#deploy.nodes"`)
		}
	}
	if len(doc.NodesFrom) == 0 || l.options.Nix == nil || len(l.found.list) > 0 { // a mistake in the file should not have to wait for Nix
		return nil, nil
	}
	r := &flakeReader{Options: l.options, nix: l.options.Nix(doc.Runner.NixOptions), dir: l.setup.Dir, machines: l.setup.Machines, guessed: map[string]error{}}
	r.lastGood = readLastGood(r.StateDir, l.setup.Path, r.nix.Overrides())
	named := plainNames(r.Need.On)
	named = slices.DeleteFunc(named, func(name string) bool { return doc.Nodes[name].disabled() })
	for _, ref := range doc.NodesFrom {
		set, err := r.open(ctx, ref, named, doc)
		if err != nil {
			return nil, err
		}
		r.sets = append(r.sets, set)
		l.setup.Hive.NeedsSelection = l.setup.Hive.NeedsSelection || set.meta.AllowApplyAll != nil && !*set.meta.AllowApplyAll
		l.setup.Hive.MachinesFile = cmp.Or(l.setup.Hive.MachinesFile, set.meta.MachinesFile)
	}
	policies := r.policies(doc)
	for _, set := range r.sets {
		names := slices.DeleteFunc(slices.Clone(set.meta.Names), func(name string) bool {
			_, needed := policies[name]
			return !needed || set.broken != nil || set.described[name] != nil || set.failed[name] != nil
		})
		if err := r.describe(ctx, set, names, false); err != nil {
			return nil, err
		}
	}
	nodes, err := r.nodes(doc, policies)
	if err != nil {
		return nil, err
	}
	r.warn(nodes, doc)
	return nodes, nil
}

// plainNames returns the selectors if all of them are names, and not patterns, tags or exclusions.
func plainNames(patterns []string) []string {
	words := tfhosts.Selectors(patterns)
	if slices.ContainsFunc(words, func(word string) bool { return !nameForm.MatchString(word) }) {
		return nil
	}
	return words
}

// open lists the nodes of a set, and evaluates those with these names at the same time.
func (r *flakeReader) open(ctx context.Context, ref string, names []string, doc document) (*nodeSet, error) {
	set := &nodeSet{ref: ref, described: map[string]json.RawMessage{}, failed: map[string]error{}}
	// The systems beside a root module must wait until the generated files of other runs have left it.
	withSystem := r.Need.Systems && len(names) == 1 && len(doc.NodesFrom) == 1 && doc.Nodes[names[0]].NixosConf+doc.RootModule == "" && len(doc.Circuits) == 0
	if err := r.describe(ctx, set, append([]string{nix.WholeSet}, names...), withSystem); err != nil {
		return nil, err
	}
	meta := set.described[nix.WholeSet]
	if set.broken = set.failed[nix.WholeSet]; set.broken != nil {
		if r.Need.IfBroken != UseLastGood {
			return nil, withFallbackHint("fix the configuration; if your hosts are now in another output or file, change nodes_from in the setup file",
				fmt.Errorf("reading the nodes of %q: %w", ref, set.broken))
		}
		r.guessed[ref] = set.broken
		if meta = r.lastGood.get(ref, nix.WholeSet); meta == nil { // the setup file has their names if it has their host keys
			set.meta.Names = slices.DeleteFunc(tfhosts.SortedNames(doc.Nodes), func(name string) bool { return doc.Nodes[name].NixosConf != "" })
			return set, nil
		}
	}
	if err := json.Unmarshal(meta, &set.meta); err != nil {
		return nil, fmt.Errorf("reading the nodes of %q: %w", ref, err)
	}
	return set, nil
}

// describe evaluates nodes of a set.
func (r *flakeReader) describe(ctx context.Context, set *nodeSet, names []string, withSystems bool) error {
	if r.WithoutEvaluation {
		set.failed[nix.WholeSet] = errors.New("it was not evaluated")
		return nil
	}
	described, failed := r.nix.Describe(ctx, r.dir, set.ref, names, withSystems)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	maps.Copy(set.described, described)
	maps.Copy(set.failed, failed)
	for name, description := range described {
		if _, ok := r.machines[name]; ok { // once its entry is gone, a stranger may have the address
			description, _ = sjson.DeleteBytes(description, "colmena.targetHost") // it fails only for an invalid path
			described[name], _ = sjson.DeleteBytes(description, "deploy.hostname")
		}
	}
	r.lastGood.put(set.ref, described)
	return nil
}

// policies returns the nodes that must be evaluated, and what to do if one is broken.
func (r *flakeReader) policies(doc document) map[string]Broken {
	all := map[string]tfhosts.SetupNode{}
	for _, set := range r.sets {
		for _, name := range set.meta.Names {
			if !doc.Nodes[name].disabled() && nameForm.MatchString(name) {
				all[name] = tfhosts.SetupNode{}
			}
		}
	}
	policies := map[string]Broken{}
	if !r.WithoutSecrets { // the state may be reachable only through a node
		policy := UseLastGood
		if bootstrap, _ := r.Env.Bool("BOOTSTRAP"); bootstrap { // which deploys that node, even if it is not selected
			policy = r.Need.IfBroken
		}
		unnamed, _ := r.Env.Bool("BOOTSTRAP_SELF_BACKEND")
		unnamed = doc.SelfBackend == nil && (unnamed || doc.Bootstrap != nil && *doc.Bootstrap)
		for name := range all {
			if unnamed || doc.SelfBackend != nil && doc.SelfBackend.Node == name {
				policies[name] = policy
			}
		}
	}
	on, policy := tfhosts.Selectors(r.Need.On), r.Need.IfBroken
	if slices.ContainsFunc(on, func(word string) bool { return strings.Contains(word, "@") }) { // any node may have the tag
		if on = append(on, "*"); policy == UseLastGood {
			policy = lastGoodOrFail
		}
	}
	for _, name := range tfhosts.Matching(all, on) {
		policies[name] = policy
	}
	return policies
}

// nodes translates the descriptions.
func (r *flakeReader) nodes(doc document, policies map[string]Broken) (map[string]*flakeNode, error) {
	nodes, failures := map[string]*flakeNode{}, map[string]error{}
	for _, set := range r.sets {
		for _, name := range set.meta.Names {
			if doc.Nodes[name].disabled() || !nameForm.MatchString(name) {
				continue
			}
			n := &flakeNode{conf: nix.NodeConf(set.ref, name), unread: ErrNotSelected}
			if policy, needed := policies[name]; needed {
				if n = r.node(set, name, policy); n.unread != nil && (policy == Fail || policy == lastGoodOrFail) {
					failures[name] = n.unread
				}
			}
			nodes[name] = nodes[name].merge(n)
		}
	}
	if err := r.lastGood.save(); err != nil {
		r.Events.Warn("nodes", "cannot store the addresses for use while the flake is broken: "+err.Error())
	}
	if len(failures) == 0 || r.Need.IfBroken == Fail && r.deferFailures(doc, nodes, failures) {
		return nodes, nil
	}
	hint := ""
	if len(failures) < len(nodes) && plainNames(r.Need.On) == nil {
		hint = fmt.Sprintf("fix the configuration, or leave the node out with --on '!%s'", tfhosts.SortedNames(failures)[0])
	}
	return nil, withFallbackHint(hint, nix.JoinFailures(failures, strconv.Quote))
}

// deferFailures lets the nodes that do not evaluate wait, if a node has no address yet. Their settings may read its entry
// in the file of machines. It reports whether they wait.
func (r *flakeReader) deferFailures(doc document, nodes map[string]*flakeNode, failures map[string]error) bool {
	awaits := func(name string) bool {
		n := cmp.Or(nodes[name], &flakeNode{})
		return r.machines[name].Host+doc.Nodes[name].Host == "" && (n.ssh.Host == "" || n.ssh.Host == name) &&
			!doc.Nodes[name].disabled() && !n.notNixOS && !errors.Is(n.unread, ErrNotSelected) &&
			(n.ssh.Host != "" || !isLocal(doc.Nodes[name], n))
	}
	if doc.Machines == "" || !slices.ContainsFunc(slices.Concat(tfhosts.SortedNames(nodes), tfhosts.SortedNames(doc.Nodes)), awaits) {
		return false
	}
	for name, err := range failures {
		nodes[name].unread, nodes[name].deferred = nil, err
	}
	r.Events.Notice("not evaluated until the machines exist: " + strings.Join(tfhosts.SortedNames(failures), ", "))
	return true
}

// withFallbackHint adds a hint to the error of an evaluation, unless it has a better one.
func withFallbackHint(hint string, err error) error {
	if len(tfhosts.ExitErrors(err)) > 0 {
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, err)
}

// node returns a node of a set that has been evaluated.
func (r *flakeReader) node(set *nodeSet, name string, policy Broken) *flakeNode {
	conf := nix.NodeConf(set.ref, name)
	description, err := set.described[name], cmp.Or(set.broken, set.failed[name])
	if last := r.lastGood.get(set.ref, name); err != nil && last != nil && (policy == UseLastGood || policy == lastGoodOrFail) {
		if set.broken == nil {
			r.guessed[name] = err
		}
		description, err = last, nil
	}
	var n *flakeNode
	if err == nil {
		n, err = translate(conf, description, r.CheckOptions)
	}
	if err != nil {
		return &flakeNode{conf: conf, unread: err, mayGuess: policy == UseLastGood}
	}
	for keyName, key := range n.keys {
		if key.File == "" && key.Command == nil {
			key.Text = func(ctx context.Context) ([]byte, error) { return r.nix.KeyText(ctx, r.dir, conf, keyName) }
			n.keys[keyName] = key
		}
	}
	return n
}

// merge combines a node with the one of the same name in a later set. The first one with an address is deployed. It gets
// the tags and keys of the other one, because only colmena has them.
func (n *flakeNode) merge(later *flakeNode) *flakeNode {
	switch {
	case n == nil, n.unread == nil && later.unread != nil:
		return later
	case n.unread != nil:
		return n
	case n.ssh.Host == "" && (!later.notNixOS || n.notNixOS):
		n, later = later, n
	case later.ssh.Host == "":
	case later.ssh.Host == n.ssh.Host: // a flake that describes its hosts once, for both tools
		later.notes = nil
	default:
		later.notes = nil
		n.notef("two entries of nodes_from give it different addresses; its system and address come from the first one")
	}
	n.local = n.local || later.local
	n.tags, n.notes = append(n.tags, later.tags...), append(n.notes, later.notes...)
	if len(n.keys) == 0 {
		n.keys = later.keys
	}
	return n
}

// warn reports the use of last good settings. Before a deploy, it also reports everything that has no effect.
func (r *flakeReader) warn(nodes map[string]*flakeNode, doc document) {
	if len(r.guessed) > 0 {
		r.Events.Warn("nodes", "using the last good addresses, if this machine has any: "+nix.JoinFailures(r.guessed, strconv.Quote).Error())
	}
	if r.Need.IfBroken == UseLastGood {
		return
	}
	notes := map[string][]string{}
	for _, name := range tfhosts.SortedNames(nodes) {
		for _, text := range nodes[name].notes {
			notes[text] = append(notes[text], name)
		}
	}
	var known []string
	for _, set := range r.sets {
		known = append(known, set.meta.Names...)
		for _, name := range set.meta.Unknown {
			r.Events.Warn("nodes", fmt.Sprintf("tf-hosts does not know the setting %s, and ignores it", name))
		}
		if r.Env.Getenv != nil && r.Env.Getenv("SSH_CONFIG_FILE") != "" && set.meta.AllowApplyAll != nil {
			r.Events.Warn("nodes", "colmena's SSH_CONFIG_FILE has no effect", tfhosts.Say("include that file in ~/.ssh/config")...)
		}
	}
	for _, name := range known {
		if !nameForm.MatchString(name) {
			r.Events.Warn("nodes", fmt.Sprintf("the node %q is left out: a name must have only letters, digits, - and _, with single dots between the parts", name))
		}
	}
	for _, name := range tfhosts.SortedNames(doc.Nodes) {
		if doc.Nodes[name].NixosConf == "" && !slices.Contains(known, name) {
			r.Events.Warn("nodes", fmt.Sprintf("the setup file has settings for %q, but %s has no such node", name, strings.Join(doc.NodesFrom, " or ")),
				tfhosts.Say("correct the name, or remove the settings")...)
		}
	}
	for _, text := range tfhosts.SortedNames(notes) {
		e := tfhosts.Event{Kind: tfhosts.EventWarning, Op: "nodes", Node: notes[text][0], Message: text}
		if others := len(notes[text]) - 1; others > 0 {
			e.Message += fmt.Sprintf(" (and %s)", english.Plural(others, "other node", ""))
		}
		r.Events.Send(e)
	}
}
