package provider

import (
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
)

// planner plans one type of step with the whole protocol.
type planner struct {
	t    *testing.T
	p    *protocol
	name string
	r    *resource
}

const testKey = "a key that has at least 32 bytes."

func newPlanner(t *testing.T, kind string) *planner {
	p := newProtocol(NewRuntime(RuntimeConfig{Getenv: func(string) string { return testKey }}))
	name := steps.ResourcePrefix + kind
	return &planner{t: t, p: p, name: name, r: p.resources[name]}
}

// config returns a configuration on a host.
func (p *planner) config(host string, args steps.Values) object {
	o := object{attrSSH: object{"host": text(host)}.value(sshType())}
	for _, a := range p.r.kind.Attributes {
		if v, ok := args[a.Name].(cty.Value); ok {
			o[a.Name] = v
		} else {
			o[a.Name] = wireValue(args[a.Name], a.Type)
		}
	}
	return o
}

// plan returns the planned instance, and the attributes that replace it. As OpenTofu does, it proposes the
// configuration together with the stored computed attributes.
func (p *planner) plan(config, state object) (object, []string, diagnostics) {
	p.t.Helper()
	proposed := maps.Clone(config)
	for _, a := range p.r.schema.Block.Attributes {
		if v, ok := state[a.Name]; ok && a.Computed && config.isNull(a.Name) {
			proposed[a.Name] = v
		}
	}
	resp, err := p.p.PlanResourceChange(p.t.Context(), &tfprotov6.PlanResourceChangeRequest{
		TypeName: p.name, Config: p.r.encode(config), ProposedNewState: p.r.encode(proposed), PriorState: p.r.encode(state),
	})
	if err != nil {
		p.t.Fatal(err)
	}
	decoded, err := decode(resp.PlannedState, p.r.wire)
	if err != nil {
		p.t.Fatal(err)
	}
	var replace []string
	for _, path := range resp.RequiresReplace {
		replace = append(replace, path.String())
	}
	return decoded, replace, resp.Diagnostics
}

// apply returns what an apply stores if it does not need the host.
func (p *planner) apply(config, planned, state object) object {
	p.t.Helper()
	if planned.isUnknown(attrRevision) {
		return nil
	}
	resp, err := p.p.ApplyResourceChange(p.t.Context(), &tfprotov6.ApplyResourceChangeRequest{
		TypeName: p.name, Config: p.r.encode(config), PlannedState: p.r.encode(planned), PriorState: p.r.encode(state),
	})
	if err != nil || diagnostics(resp.Diagnostics).failed() {
		p.t.Fatal(err, resp.Diagnostics)
	}
	decoded, err := decode(resp.NewState, p.r.wire)
	if err != nil {
		p.t.Fatal(err)
	}
	return decoded
}

// applied returns the instance that an apply stores, with any value for attributes that come from the host.
func (p *planner) applied(config object) object {
	p.t.Helper()
	planned, _, diags := p.plan(config, nil)
	if diags.failed() {
		p.t.Fatal(diags[0].Summary, diags[0].Detail)
	}
	for name, v := range planned {
		if !v.IsKnown() {
			planned[name] = cty.NullVal(v.Type())
		}
	}
	planned[attrRevision] = text("0123456789abcdef")
	return planned
}

func TestPlans(t *testing.T) {
	motd := steps.Values{"path": "/etc/motd", "content": "one\n"}
	triggers := func(value string) steps.Values {
		return steps.Values{"name": "x", "action": "restart", "triggers": cty.ListVal([]cty.Value{text(value)})}
	}
	entry := map[string]cty.Value{"a": text("1")}
	obj := cty.ObjectVal(entry)
	watch := func(value any) steps.Values { return steps.Values{"command": "true", "triggers": value} }
	for _, row := range []struct {
		what, kind string
		was, is    steps.Values
		host       string
		changes    bool
		replace    []string
	}{
		{what: "a new file", kind: "file", is: motd, changes: true},
		{what: "the same file", kind: "file", was: motd, is: motd},
		{what: "another form of the mode", kind: "file", was: motd, is: steps.Values{"path": "/etc/motd", "content": "one\n", "mode": "644"}},
		{what: "another content", kind: "file", was: motd, is: steps.Values{"path": "/etc/motd", "content": "two\n"}, changes: true},
		{what: "another on_remove", kind: "file", was: motd, is: steps.Values{"path": "/etc/motd", "content": "one\n", "on_remove": steps.RestoreTarget}},
		{what: "another path", kind: "file", was: motd, is: steps.Values{"path": "/etc/issue", "content": "one\n"}, changes: true, replace: []string{`AttributeName("path")`}},
		{what: "another host", kind: "file", was: motd, is: motd, host: "web2", changes: true, replace: []string{`AttributeName("ssh").AttributeName("host")`}},
		{what: "a secret", kind: "file", is: steps.Values{"path": "/etc/token", "content_wo": "secret"}, changes: true},
		{what: "a list", kind: "command", is: steps.Values{"argv": []string{"a", "b"}, "exit_codes": []int64{1}}, changes: true},
		{what: "another trigger", kind: "service_action", was: triggers("a"), is: triggers("b"), replace: []string{`AttributeName("triggers")`}},
		{what: "a trigger in another form", kind: "command", was: watch(cty.MapVal(entry)), is: watch(obj)},
		{what: "a trigger of another type", kind: "command", was: watch(obj), is: watch(text("1")), changes: true},
		{what: "no trigger any more", kind: "command", was: watch(obj), is: watch(nil), changes: true},
		{what: "another action", kind: "service_action", was: triggers("a"), is: steps.Values{"name": "y", "triggers": triggers("a")["triggers"], "serial": true}},
		{what: "a new action", kind: "service_action", is: steps.Values{"name": "y"}, changes: true},
		// The hash of a password is not stored, so only its version shows a change.
		{what: "the same password", kind: "user", was: steps.Values{"name": "ada", "password_hash_wo_version": int64(1)}, is: steps.Values{"name": "ada", "password_hash_wo": "$6$salt$hash", "password_hash_wo_version": int64(1)}},
		{what: "another password", kind: "user", was: steps.Values{"name": "ada", "password_hash_wo_version": int64(1)}, is: steps.Values{"name": "ada", "password_hash_wo": "$6$salt$hash", "password_hash_wo_version": int64(2)}, changes: true},
	} {
		p := newPlanner(t, row.kind)
		var state object
		if row.was != nil {
			state = p.applied(p.config("web1", row.was))
		}
		host := "web1"
		if row.host != "" {
			host = row.host
		}
		planned, replace, diags := p.plan(p.config(host, row.is), state)
		if diff := cmp.Diff(row.replace, replace); diff != "" || len(diags) > 0 || planned.isUnknown(attrRevision) != row.changes {
			t.Errorf("%s: revision %v, %d diagnostics; replaced by (-want +got)\n%s", row.what, planned[attrRevision], len(diags), diff)
		}
		for _, a := range p.r.kind.Attributes {
			if a.WriteOnly && !planned.isNull(a.Name) {
				t.Errorf("%s: %s is in the plan", row.what, a.Name)
			}
		}
	}
}

// The host has another password than the one that the step has set.
func TestPlanOfAPasswordThatWasChangedOnTheHost(t *testing.T) {
	p := newPlanner(t, "user")
	args := steps.Values{"name": "ada", "password_wo": "one"}
	state := p.applied(p.config("web1", args))
	if err := p.r.setHMAC(state, args); err != nil {
		t.Fatal(err)
	}
	for _, changed := range []bool{false, true} {
		if changed {
			p.r.updateFrom(state, steps.Reading{Values: steps.Values{"password_hmac": "changed on the host"}}, nil)
		}
		planned, _, diags := p.plan(p.config("web1", args), state)
		if planned.isUnknown(attrRevision) != changed || len(diags) > 0 {
			t.Errorf("changed %v: the revision is %v, %d diagnostics", changed, planned[attrRevision], len(diags))
		}
	}
}

// A secret that is only sent to a command runs it again when it changes.
func TestPlanOfAChangedSecret(t *testing.T) {
	p := newPlanner(t, "command")
	args := func(secret any) steps.Values { return steps.Values{"command": "cat", "stdin_wo": secret} }
	state := p.applied(p.config("web1", args("one")))
	state["stdin_hmac"] = wireValue(steps.Unknown{}, steps.String)
	if err := p.r.setHMAC(state, args("one")); err != nil {
		t.Fatal(err)
	}
	rotated := maps.Clone(state)
	rotated["stdin_hmac"] = text(hmacKey("another key").mac("command", []byte("one")))
	for _, row := range []struct {
		what    string
		state   object
		secret  any
		changes bool
	}{
		{"the same", state, "one", false},
		{"another one", state, "two", true},
		{"none any more", state, nil, true},
		{"after another key", rotated, "one", false},
	} {
		planned, replace, diags := p.plan(p.config("web1", args(row.secret)), row.state)
		if len(diags)+len(replace) > 0 || planned.isUnknown(attrRevision) != row.changes || planned.isUnknown("stdout") != row.changes {
			t.Errorf("%s: revision %v, stdout %v, %v", row.what, planned[attrRevision], planned["stdout"], diags)
		}
	}
}

// OpenTofu plans again in the apply of a saved plan, with the secret of then. Only what was unknown can be different.
func TestSecretThatChangesAfterThePlan(t *testing.T) {
	p := newPlanner(t, "file")
	plan := func(secret string) object {
		planned, _, diags := p.plan(p.config("web1", steps.Values{"path": "/x", "content_wo": secret}), nil)
		if len(diags) > 0 {
			t.Fatal(diags)
		}
		return planned
	}
	then := plan("longer")
	for name, v := range plan("short") {
		if v.IsWhollyKnown() && !v.RawEquals(then[name]) {
			t.Errorf("%s was %v, and is %v in the apply", name, v, then[name])
		}
	}
}

// Another port can lead to the same host, which the recorded keys show.
func TestPlanOfAnotherPort(t *testing.T) {
	const (
		one = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIFiNHcZuLndYFT9IQ+lnAHaaXFYRBz2Ld2oLQwyLxdXF"
		two = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIE3ro7obVu7LsBhoyqCGIpTyZaRNJJ+WV4u6O5OAlD4T"
	)
	for _, row := range []struct {
		what, known string
		replaced    bool
	}{
		{"no recorded key", "", false},
		{"one recorded key", "web1 " + one, false},
		{"the same key", "web1,[web1]:2222 " + one, false},
		{"one common key", "web1 " + one + "\nweb1,[web1]:2222 " + two, false},
		{"another key", "web1 " + one + "\n[web1]:2222 " + two, true},
		{"keys that cannot be read", "", true},
	} {
		p, file := newPlanner(t, "file"), filepath.Join(t.TempDir(), "known_hosts")
		if err := os.WriteFile(file, []byte(row.known+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if row.what == "keys that cannot be read" {
			file = filepath.Dir(file)
		}
		on := func(port any) object {
			o := p.config("", steps.Values{"path": "/x"})
			o[attrSSH] = object{"host": text("web1"), "user": text("a"), "known_hosts_file": text(file), "port": wireValue(port, steps.Int)}.value(sshType())
			return o
		}
		planned, replace, diags := p.plan(on(int64(2222)), p.applied(on(nil)))
		if len(diags) > 0 || (len(replace) > 0) != row.replaced || !planned.isUnknown(attrRevision) {
			t.Errorf("%s: replaced by %v, revision %v, %v", row.what, replace, planned[attrRevision], diags)
		}
	}
}

// Errors name their attribute.
func TestPlanOfAWrongPath(t *testing.T) {
	p := newPlanner(t, "file")
	_, _, diags := p.plan(p.config("web1", steps.Values{"path": "no path"}), nil)
	if len(diags) != 1 || diags[0].Attribute.String() != `AttributeName("path")` {
		t.Errorf("diagnostics = %v", diags)
	}
}

// The proposed state has the write-only values of the configuration.
func TestFailedPlanHasNoSecret(t *testing.T) {
	p := newPlanner(t, "file")
	planned, _, diags := p.plan(p.config("web1", steps.Values{"path": "no path", "content_wo": "secret"}), nil)
	if !diags.failed() || planned != nil {
		t.Errorf("planned %v, diagnostics %v", planned, diags)
	}
}

// Anybody who can write the state can add an identity to it.
func TestIdentityInAState(t *testing.T) {
	p := newPlanner(t, "file")
	resp, err := p.p.UpgradeResourceIdentity(t.Context(), &tfprotov6.UpgradeResourceIdentityRequest{TypeName: p.name, RawIdentity: &tfprotov6.RawState{JSON: []byte("{}")}})
	if err != nil || !diagnostics(resp.Diagnostics).failed() {
		t.Errorf("UpgradeResourceIdentity = %v, %v", resp, err)
	}
}

// OpenTofu plans each change again in the apply, and accepts other values only for those that were unknown.
func TestPlanWithOnlyIf(t *testing.T) {
	p := newPlanner(t, "file")
	with := func(onlyIf any, content, onRemove string) object {
		config := p.config("web1", steps.Values{"path": "/etc/motd", "content": content, "on_remove": onRemove})
		config[attrOnlyIf] = wireValue(onlyIf, steps.Bool)
		return config
	}
	l, err := readLogin(with(false, "one", steps.ForgetTarget))
	if err != nil {
		t.Fatal(err)
	}
	// Another on_remove is recorded on the host, which does not answer.
	p.r.hosts.Conns.hosts[l.key()] = &host{login: l, Host: steps.NewHost(steps.Config{Fault: func(string) error { return remote.ErrUnreachable }})}
	newHost := with(false, "two", steps.DeleteTarget)
	newHost[attrSSH] = object{"host": wireValue(steps.Unknown{}, steps.String)}.value(sshType())
	applied := p.applied(with(true, "one", steps.DeleteTarget))
	skipped, _, _ := p.plan(with(false, "two", steps.DeleteTarget), applied)
	neverRan, _, _ := p.plan(with(false, "two", steps.DeleteTarget), nil)
	if !neverRan.neverRan() || skipped.neverRan() || !skipped[attrSHA256].RawEquals(applied[attrSHA256]) {
		t.Errorf("the skipped steps are %v and %v", neverRan, skipped)
	}
	for _, row := range []struct {
		what          string
		config, state object
		skipped       any
		changes       bool
	}{
		{"a new step", with(false, "two", steps.DeleteTarget), nil, true, false},
		{"a new step on a new host", newHost, nil, steps.Unknown{}, true},
		{"a changed step", with(false, "two", steps.DeleteTarget), applied, true, false},
		{"a changed step with an unknown condition", with(steps.Unknown{}, "two", steps.DeleteTarget), applied, steps.Unknown{}, true},
		{"another on_remove", with(false, "one", steps.ForgetTarget), applied, false, false},
		{"another on_remove with an unknown condition", with(steps.Unknown{}, "one", steps.ForgetTarget), applied, false, false},
		{"a skipped step", with(false, "two", steps.DeleteTarget), skipped, true, false},
		{"a skipped step that runs now", with(true, "two", steps.DeleteTarget), skipped, false, true},
		{"a skipped step with an unknown condition", with(steps.Unknown{}, "two", steps.DeleteTarget), skipped, steps.Unknown{}, true},
		{"a step that runs for the first time", with(nil, "two", steps.DeleteTarget), neverRan, false, true},
	} {
		planned, _, diags := p.plan(row.config, row.state)
		if len(diags) > 0 || !planned[attrSkipped].RawEquals(wireValue(row.skipped, steps.Bool)) || planned.isUnknown(attrRevision) != row.changes {
			t.Errorf("%s: skipped %v, revision %v, %v", row.what, planned[attrSkipped], planned[attrRevision], diags)
		}
		if got := p.apply(row.config, planned, row.state); !row.changes && !got.value(p.r.wire).RawEquals(planned.value(p.r.wire)) {
			t.Errorf("%s: the apply stores %v, and the plan was %v", row.what, got, planned)
		}
		for _, onlyIf := range []bool{false, true} {
			if !row.config.isUnknown(attrOnlyIf) && !row.config.is(attrOnlyIf, onlyIf) {
				continue
			}
			config := maps.Clone(row.config)
			config[attrOnlyIf], config[attrSSH] = wireValue(onlyIf, steps.Bool), applied[attrSSH]
			final, _, _ := p.plan(config, row.state)
			for name, v := range planned {
				if name != attrSSH && v.IsWhollyKnown() && !v.RawEquals(final[name]) {
					t.Errorf("%s: %s is %v, and %v in the apply with only_if = %v", row.what, name, v, final[name], onlyIf)
				}
			}
		}
	}
	if planned, _, _ := p.plan(with(false, "two", steps.DeleteTarget), skipped); !planned.value(p.r.wire).RawEquals(skipped.value(p.r.wire)) {
		t.Errorf("the second plan of a skipped step changes it from %v to %v", skipped, planned)
	}
}

// A command whose first run was skipped runs as soon as it may.
func TestPlanOfASkippedCommand(t *testing.T) {
	p := newPlanner(t, "command")
	config := p.config("web1", steps.Values{"command": "true"})
	config[attrOnlyIf] = wireValue(false, steps.Bool)
	state, _, _ := p.plan(config, nil)
	config[attrOnlyIf] = wireValue(true, steps.Bool)
	if planned, _, _ := p.plan(config, state); !planned.isUnknown("exit_code") || !triggered(p.r.kind, planned, state) {
		t.Errorf("the command does not run: %v", planned)
	}
}

// If the last change was skipped, the state has the SHA-256 of a file that was never downloaded.
func TestRemovalOfASkippedDownload(t *testing.T) {
	p := newPlanner(t, "download")
	state := p.config("web1", steps.Values{"dest": "/srv/x", "sha256": "abc", "on_remove": steps.DeleteTarget})
	for _, skipped := range []bool{false, true} {
		state[attrSkipped] = wireValue(skipped, steps.Bool)
		if at, err := p.r.storedInstance(state, private{}); err != nil || at.step.Outdated != skipped {
			t.Errorf("skipped %v: the removal gets Outdated = %v, %v", skipped, at.step.Outdated, err)
		}
	}
}

func TestWhiteSpaceAroundAHostKeyChangesNoStep(t *testing.T) {
	const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
	p := newPlanner(t, "command")
	config := func(key string) object {
		o := p.config("", steps.Values{"command": "true"})
		o[attrSSH] = object{"host": text("web1"), "host_key": text(key)}.value(sshType())
		return o
	}
	planned, replace, diags := p.plan(config(" "+key+"\r\n"), p.applied(config(key)))
	if len(diags)+len(replace) > 0 || planned.isUnknown(attrRevision) {
		t.Errorf("revision %v, replaced by %v, %v", planned[attrRevision], replace, diags)
	}
}
