package state

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Project describes what was applied to a state, so that CheckPlan recognizes it at another address.
type Project struct {
	// Setup is the path of the setup file. It is empty in the Nix store, where each version has another path.
	Setup string `json:"setup,omitempty"`
	// Run is the last run that applied a whole plan, and Inputs a hash of its files and variables.
	Run    string `json:"run,omitempty"`
	Inputs string `json:"inputs,omitempty"`
	// Resources are recorded, by address, only if the state may be encrypted.
	Resources map[string]resource `json:"resources,omitempty"`
}

// resource identifies a node, a step or a resource of the user across states.
type resource struct {
	Name string `json:"name"`
	// Machine is empty for a resource of the user. Target is a hash of what a step manages or runs.
	Machine string `json:"machine,omitempty"`
	Target  string `json:"target,omitempty"`
}

// identify returns the resource that has these attributes.
func identify(c tofu.Change, attributes map[string]any) resource {
	r := resource{Name: strings.TrimPrefix(c.Module+"."+c.Resource, ".")}
	if c.Key != "" {
		r.Name += fmt.Sprintf("[%q]", c.Key)
	}
	if ssh, _ := attributes["ssh"].(map[string]any); ssh["host"] != nil && strings.HasPrefix(c.Resource, steps.ResourcePrefix) {
		// Private networks behind different jump hosts can use the same addresses.
		r.Machine = fmt.Sprintln(ssh["host"], cmp.Or(ssh["port"], any(22)), ssh["jump_hosts"])
		r.Target = shortHash(attributes["id"], attributes["command"])
	} else if r.Name == tfhosts.NodeAddress(c.Key) {
		triggers := attributes["triggers_replace"]
		if typed, ok := triggers.(map[string]any); ok { // in a state
			triggers = typed["value"]
		}
		node, _ := tfhosts.FromTriggers(triggers)
		r.Machine = Endpoint(node)
	}
	return r
}

// shortHash is too short to recover a secret from it. A collision can only refuse a first apply.
func shortHash(values ...any) string {
	return fmt.Sprintf("%.2x", sha256.Sum256(fmt.Appendln(nil, values...)))
}

// inputsOf returns Project.Inputs.
func inputsOf(p *tofu.Planned) string { return shortHash(slices.Sorted(slices.Values(p.Texts))) }

// RecordPlan records the project of a plan. Call it before the apply, which may be killed, and with done after it has succeeded.
func (s *State) RecordPlan(p *tofu.Planned, mayEncrypt, done bool) error {
	if !s.isRecorded() {
		return nil
	}
	project := &s.records.Project
	all := map[string]resource{}
	if done {
		project.Setup = s.Setup.LocalAddress
		project.Run = s.dir.Run.RunID
	}
	if mayEncrypt {
		maps.Copy(all, project.Resources) // a plan with -target does not have all of them
		for _, c := range p.Resources() {
			if done {
				delete(all, c.Was)
				delete(all, c.Address)
			}
			if c.After != nil {
				all[c.Address] = identify(c, c.After)
			}
		}
	}
	project.Inputs = inputsOf(p)
	project.Resources = all
	return s.records.save()
}

// HasRecordedPlan reports whether RecordPlan has recorded this setup, so that a plan without changes adds nothing.
func (s *State) HasRecordedPlan(mayEncrypt bool) bool {
	p := s.records.Project
	return p.Run != "" && p.Setup == s.Setup.LocalAddress && (!mayEncrypt || len(p.Resources) > 0)
}

// lastResources returns the resources in the last state that a working directory knows. known is false if the state is
// encrypted, and was only pushed or imported to.
func lastResources(workDir string, l *Ledger) (all []resource, known bool, err error) {
	body, err := lastState(workDir, l)
	if l.State.Encrypted || gjson.GetBytes(body, "encrypted_data").Exists() {
		all = slices.Collect(maps.Values(l.Project.Resources))
		return all, l.Project.Inputs != "", err
	}
	for _, r := range gjson.GetBytes(body, `resources.#(mode=="managed")#`).Array() {
		c := tofu.Change{Module: r.Get("module").Str, Resource: r.Get("type").Str + "." + r.Get("name").Str}
		for _, i := range r.Get("instances").Array() {
			attributes, _ := i.Get("attributes").Value().(map[string]any)
			c.Key = i.Get("index_key").Str
			all = append(all, identify(c, attributes))
		}
	}
	return all, true, err
}

// lastState returns the last state that a working directory knows, or nil.
func lastState(workDir string, l *Ledger) ([]byte, error) {
	if l.Mode == ModeBootstrapping {
		return readState(localPath(workDir))
	}
	j := journal{dir: workdir.Journal(workDir)}
	last, err := j.find(l.State)
	if err == nil && !l.known() && l.Run != nil { // the first apply was killed
		last, err = j.lastOf(l.Run.RunID)
	}
	if err != nil || last == nil {
		return nil, err
	}
	return last.body, nil
}

// onMachines returns the nodes and steps among the resources.
func onMachines(all []resource) []resource {
	return slices.DeleteFunc(slices.Clone(all), func(r resource) bool { return r.Machine == "" })
}

// repeats returns the names of the resources that ours and theirs share, if they are probably the same project. Where both
// have hosts, only those count, because a copy for other hosts has resources with the same names.
//
// With the same setup file, one name is enough. Another setup file may belong to a second project, so most of the steps
// must be equal or, without hosts, all files and variables.
func repeats(ours, theirs []resource, sameSetup, sameInputs bool) (names []string) {
	if a, b := onMachines(ours), onMachines(theirs); len(a) > 0 && len(b) > 0 {
		ours = a
		theirs = b
	} else if !sameSetup && !sameInputs {
		return nil
	}
	byName := map[string]resource{}
	for _, r := range theirs {
		byName[r.Name] = r
	}
	for _, r := range ours {
		if other, ok := byName[r.Name]; ok && r.Machine == other.Machine && (sameSetup || r.Target == other.Target) {
			names = append(names, tfhosts.NodeOf(r.Name))
		}
	}
	if !sameSetup && !sameInputs && 2*len(names) <= min(len(ours), len(theirs)) {
		return nil
	}
	return names
}

// isSetup reports whether path may be the setup file of the project: it is the same file, or the old one is gone.
func (p Project) isSetup(path string) bool {
	old, gone := os.Stat(p.Setup)
	now, _ := os.Stat(path) // a missing file equals no other
	return gone != nil || os.SameFile(old, now)
}

// CheckPlan refuses a plan that would create the resources of another state on this machine again. Hosts name the shared state
// that has changed them (see Coverage), but none knows the user's own resources, or whether two local states are one project. A
// plan of only nodes creates nothing twice.
//
// It needs a plan, because only OpenTofu knows the resources of a configuration and the content of an encrypted state.
func (s *State) CheckPlan(p *tofu.Planned) error {
	var have, want []resource
	for _, c := range p.Resources() {
		if c.Before != nil {
			have = append(have, identify(c, c.Before))
		}
		if c.After != nil {
			want = append(want, identify(c, c.After))
		}
	}
	for _, c := range p.Drift { // the plan creates again what the refresh did not find
		have = append(have, identify(c, c.Before))
	}
	isNoNode := func(r resource) bool { return tfhosts.NodeOf(r.Name) == r.Name }
	if s.isLost || s.AllowLost || !slices.ContainsFunc(want, isNoNode) || len(repeats(want, have, true, true)) > 0 {
		return nil
	}
	here := s.records.Project
	inputs := inputsOf(p)
	sit := situation{ledger: &s.records.Ledger}
	if s.backend != nil {
		sit = sit.withBackend(s.backend, nil)
	}
	isOurs := len(have) == 0 && (here.Setup == "" || here.Setup == s.Setup.LocalAddress)
	if isOurs && (len(here.Resources) > 0 && s.records.known() || sit.backend != nil && sit.backend.Resources > 0) {
		return nil // -target selects only new resources
	}
	match := func(dir string, l *Ledger) ([]string, error) {
		// The state here was destroyed. The other one is older, or is for other variables.
		if isOurs && here.Run != "" && (here.Run > l.Project.Run || here.Inputs == inputs && l.Project.Inputs != inputs) {
			return nil, nil
		}
		theirs, known, err := lastResources(dir, l)
		if !known && l.Project.isSetup(s.Setup.LocalAddress) {
			return []string{"encrypted resources"}, err
		}
		return repeats(want, theirs, l.Project.isSetup(s.Setup.LocalAddress), l.Project.Inputs == inputs), err
	}
	// If production and staging were moved together, both match. Prefer the one with the same files and variables.
	other, names, err := s.stateElsewhere(sit, func(dir string, l *Ledger) ([]string, error) {
		if l.Project.Inputs != inputs {
			return nil, nil
		}
		return match(dir, l)
	})
	if err == nil && other == nil {
		other, names, err = s.stateElsewhere(sit, match)
	}
	if err != nil || other == nil {
		return err
	}
	d := s.wrongAddress(other, fmt.Sprintf("found none of your resources %s, but %s", atAddress(s.Setup.Backend.Address), holds(other, names)))
	if s.runsOnLostState(sit, d) {
		s.Events.Warn("state", d.lost)
		return nil
	}
	if d.elsewhere {
		err = os.WriteFile(foundPath(s.dir.Path), []byte(other.Address), 0o600)
	}
	return errors.Join(s.refuse(d), err)
}

// foundPath returns the file in which CheckPlan names the state that it has found. Migrate makes no plan.
func foundPath(workDir string) string { return filepath.Join(workDir, "found") }

// wrongAddress returns the refusal of an address whose resources are in another state.
func (c Config) wrongAddress(other *Ledger, why string) decision {
	d := decision{lost: why}
	d.hint = tfhosts.Say("if the address is wrong, correct http_backend.address or TF_HTTP_ADDRESS")
	if tfhosts.IsStore(c.Setup.Backend.Address) || tfhosts.IsStore(other.Address) {
		d.hint = tfhosts.Say(`if the address is wrong, correct "state" in the setup file`)
	} else if c.Setup.Group == "" {
		d.hint = d.hint.Advise("to try the other one", tfhosts.Cmd("plan").With("TF_HTTP_ADDRESS", other.Address))
	}
	d.elsewhere = filepath.IsAbs(other.Address)
	if d.elsewhere { // kept on this machine for another setup file
		d.hint = tfhosts.Advise("if the setup file was moved or copied, move the state", tfhosts.Cmd("state migrate"))
	} else if c.Setup.Group == "" {
		d.hint = d.hint.Advise("to move the other state here", tfhosts.Cmd("state migrate", "--from", other.Address))
	}
	d.hint = d.hint.Advise("to start a new state here, apply once with", tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE"))
	return d
}

// matcher returns the names of the wanted resources that the state of a working directory has.
type matcher func(workDir string, l *Ledger) ([]string, error)

// stateElsewhere returns the state that this machine used last among those at other addresses that match. Copies of the
// state here, and the states of the other groups of "tf-hosts all", do not count.
func (c Config) stateElsewhere(sit situation, match matcher) (found *Ledger, names []string, err error) {
	entries, err := os.ReadDir(c.StateDir)
	if err != nil {
		return nil, nil, fmt.Errorf("looking for states at other addresses: %w", err)
	}
	skip := map[string]bool{workdir.Path(c.StateDir, c.Setup.Backend.Address): true}
	if c.Setup.Group != "" {
		groups, err := groupAddresses(workdir.Path(c.StateDir, c.Setup.BaseAddress))
		if err != nil {
			return nil, nil, err
		}
		for _, address := range groups {
			skip[workdir.Path(c.StateDir, address)] = true
		}
	}
	for _, e := range entries {
		dir := filepath.Join(c.StateDir, e.Name())
		if skip[dir] || !e.IsDir() {
			continue
		}
		l, err := ReadLedger(dir)
		if err != nil { // of another fleet: no reason to stop this one
			c.Events.Warn("state", err.Error())
			continue
		}
		if l == nil || l.MovedTo != "" || sit.hasLineage(l.State.Lineage) || found != nil && l.lastRun() < found.lastRun() {
			continue
		}
		same, err := match(dir, l)
		if err != nil {
			c.Events.Warn("state", err.Error())
			continue
		}
		if len(same) > 0 {
			found = l
			names = same
		}
	}
	return found, names, nil
}

// LocalRuns returns the IDs of the runs that have used a local state on this machine, and whether that state may still have resources.
func (c Config) LocalRuns() (map[string]bool, error) {
	entries, err := os.ReadDir(c.StateDir)
	if err != nil {
		return nil, fmt.Errorf("looking for other local states: %w", err)
	}
	runs := map[string]bool{}
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		l, err := ReadLedger(filepath.Join(c.StateDir, e.Name()))
		c.Events.WarnOf("state", err) // of another fleet: no reason to stop this one
		if l == nil {
			continue
		}
		for _, id := range l.Runs {
			runs[id] = runs[id] || l.State.Resources > 0 || l.State.Encrypted // groups share their runs
		}
	}
	return runs, nil
}

// holds describes another state. It names the first resources and counts the others.
func holds(other *Ledger, names []string) string {
	const shown = 3
	list := strings.Join(names[:min(shown, len(names))], ", ")
	if len(names) > shown {
		list += fmt.Sprintf(" and %d more", len(names)-shown)
	}
	return fmt.Sprintf("the state %s, which this machine used before, contains %s", atAddress(other.Address), list)
}
