package runner_test

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func (b *bed) request(system string) runner.Request {
	return runner.Request{Name: "prod.h1", Node: b.node(""), Built: system}
}

func (b *bed) rollback(system string) tfhosts.Verdict {
	v := runner.New(b.cfg).Rollback(b.t.Context(), b.request(system))
	b.t.Log(v)
	return v
}

// warned reports whether a warning since the last call of ops contains a word.
func (b *bed) warned(word string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.events, func(e tfhosts.Event) bool { return e.Kind == tfhosts.EventWarning && strings.Contains(e.Message, word) })
}

// named returns a system with a networking.hostName.
func named(name, version string) fleettest.ClosureSpec {
	spec := fleettest.ClosureSpec{Name: "named", Version: version, Bare: true}
	if name != "" {
		spec.Files = map[string]string{"etc/hostname": name + "\n"}
	}
	return spec
}

func TestSlowSystemOfAnotherHostIsRefused(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	image, db, web := b.closure(named("nixos", "1")), b.closure(named("db", "1")), b.closure(named("web", "1"))
	b.want(b.deploy(runner.Request{Built: image.Out}), tfhosts.Deployed, image.Out)
	b.want(b.deploy(runner.Request{Built: db.Out}), tfhosts.Deployed, db.Out)
	if old, name := runner.Renames(runner.New(b.cfg).Observe(t.Context(), b.request("")), web.Out); old != "db" || name != "web" {
		t.Errorf("a plan sees a rename from %q to %q", old, name)
	}
	for _, goal := range []string{"switch", "boot", "test"} {
		v := b.deploy(runner.Request{Built: web.Out, Settings: tfhosts.NodeSettings{Goal: goal}})
		if b.want(v, tfhosts.CheckRefused, db.Out); v.BytesCopied > 0 {
			t.Errorf("with the goal %s, the system was copied", goal)
		}
	}
	for _, other := range []*fleettest.Closure{image, b.closure(named("", "1"))} {
		b.want(b.deploy(runner.Request{Built: other.Out}), tfhosts.CheckRefused, db.Out)
	}
	unbuilt, err := fleettest.NewClosure(t.TempDir(), named("web", "on-the-host"))
	if err != nil {
		t.Fatal(err)
	}
	b.want(b.deploy(runner.Request{Node: b.node(unbuilt.File), Settings: tfhosts.NodeSettings{BuildOn: "target"}}), tfhosts.CheckRefused, db.Out)
	b.want(b.deploy(runner.Request{Built: web.Out, Settings: tfhosts.NodeSettings{Goal: "dry-activate"}}), tfhosts.DryRun, db.Out)
	if !b.warned(`"web"`) {
		t.Error("a dry run does not warn about the name")
	}

	// A rename has to be allowed only once, also if it waits for the next boot.
	v := b.deploy(runner.Request{Built: web.Out, Settings: tfhosts.NodeSettings{Goal: "boot", Allow: []string{tfhosts.AllowRename}}})
	b.wantEach(v, tfhosts.RebootPending, db.Out, web.Out, web.Out)
	b.want(b.deploy(runner.Request{Built: web.Out}), tfhosts.Deployed, web.Out)
	b.want(b.rollback(db.Out), tfhosts.Restored, db.Out)
}

// specialised builds a system with the specialisation "gpu".
func (b *bed) specialised(version string) (base, gpu string) {
	b.t.Helper()
	special := b.closure(fleettest.ClosureSpec{Name: "gpu", Version: version, Bare: true})
	return b.closure(fleettest.ClosureSpec{Version: version, Bare: true, Specialisations: map[string]*fleettest.Closure{"gpu": special}}).Out, special.Out
}

func TestSlowHostStaysInItsSpecialisation(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	one, oneGPU := b.specialised("1")
	two, twoGPU := b.specialised("2")
	b.want(b.deploy(runner.Request{Built: one}), tfhosts.Deployed, one)

	// The host boots the base system.
	b.shell(one + "/specialisation/gpu/bin/switch-to-configuration test")
	if seen := runner.New(b.cfg).Observe(t.Context(), b.request(one)); !isAllOn(seen, one) || seen.Specialisation != "gpu" {
		t.Errorf("Observe = %+v, want the specialisation and no drift", seen)
	}
	b.wantEach(b.deploy(runner.Request{Built: one}), tfhosts.Unchanged, oneGPU, one, one)
	v := b.deploy(runner.Request{Built: two, Settings: tfhosts.NodeSettings{Guard: new(false)}})
	if b.wantEach(v, tfhosts.Deployed, twoGPU, two, two); v.OldPath != one || v.NewPath != two || v.Specialisation != "gpu" {
		t.Errorf("verdict = %+v, want the base systems and the name", v)
	}
	if all, err := runner.New(b.cfg).Generations(t.Context(), b.request("")); all.Running != two || all.Earlier() != one {
		t.Errorf("Generations = %+v, %v; want the base systems", all, err)
	}
	if b.warned("gpu") {
		t.Error("there is a warning, although every system had the specialisation")
	}
}

// The host boots the specialisation, as after "nixos-rebuild switch --specialisation gpu".
func TestSlowHostBootsItsSpecialisation(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	one, oneGPU := b.specialised("1")
	two, twoGPU := b.specialised("2")
	three, threeGPU := b.specialised("3")
	for _, system := range []string{one, two} {
		b.want(b.deploy(runner.Request{Built: system}), tfhosts.Deployed, system)
	}
	b.shell(two + "/specialisation/gpu/bin/switch-to-configuration switch")
	unhealthy := []tfhosts.HealthCheck{{Name: "false", Command: []string{"false"}, When: tfhosts.HealthAfter, Retries: new(0)}}
	b.wantEach(b.deploy(runner.Request{Built: three, Settings: tfhosts.NodeSettings{Health: unhealthy}}), tfhosts.RolledBack, twoGPU, two, twoGPU)
	b.wantEach(b.deploy(runner.Request{Built: three, Settings: tfhosts.NodeSettings{Goal: "test"}}), tfhosts.Deployed, threeGPU, two, twoGPU)
	b.wantEach(b.rollback(one), tfhosts.Restored, oneGPU, one, oneGPU)
	b.wantEach(b.deploy(runner.Request{Built: two, Settings: tfhosts.NodeSettings{Goal: "boot"}}), tfhosts.RebootPending, oneGPU, two, twoGPU)
	b.wantEach(b.deploy(runner.Request{Built: three}), tfhosts.Deployed, threeGPU, three, threeGPU)
	if b.warned("gpu") {
		t.Error("there is a warning, although every system had the specialisation")
	}
	plain := b.closure(fleettest.ClosureSpec{Version: "4", Bare: true}).Out
	if b.want(b.deploy(runner.Request{Built: plain}), tfhosts.Deployed, plain); !b.warned("gpu") {
		t.Error("the host has left the specialisation without a warning")
	}
	b.wantEach(b.rollback(three), tfhosts.Restored, threeGPU, three, threeGPU)

	// A specialisation that was deployed by its own path is a system like any other.
	b.want(b.deploy(runner.Request{Built: twoGPU}), tfhosts.Deployed, twoGPU)
	if v := b.deploy(runner.Request{Built: one, Settings: tfhosts.NodeSettings{Goal: "boot"}}); v.NewPath != twoGPU {
		t.Errorf("the host runs %s, want %s", v.NewPath, twoGPU)
	}
}

// asDeployRS activates a system like deploy-rs (activate.nixos in its flake.nix). The profile gets a buildEnv, which has a
// link to each entry of the system, and two scripts.
func (b *bed) asDeployRS(system string) (wrapper string) {
	b.t.Helper()
	if err := b.host.CopyClosure(b.t.Context(), system); err != nil {
		b.t.Fatal(err)
	}
	return b.shell(`tree=$(mktemp -d)/activatable-nixos-system; mkdir $tree; ln -s ` + system + `/* $tree; touch $tree/deploy-rs-activate $tree/activate-rs
		wrapper=$(nix-store --add $tree)
		nix-env -p /nix/var/nix/profiles/system --set $wrapper
		$wrapper/bin/switch-to-configuration switch >&2
		echo $wrapper`)
}

func TestSlowGenerationsOfDeployRS(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	one, two := b.closure(named("db", "1")).Out, b.closure(named("db", "2")).Out
	oneWrapped, twoWrapped := b.asDeployRS(one), b.asDeployRS(two)
	r := runner.New(b.cfg)
	if seen := r.Observe(t.Context(), b.request(two)); !isAllOn(seen, two) {
		t.Errorf("Observe = %+v, want no drift", seen)
	}
	b.wantEach(b.deploy(runner.Request{Built: two}), tfhosts.Unchanged, two, twoWrapped, two)
	if all, err := r.Generations(t.Context(), b.request("")); all.Running != two || all.Earlier() != one || all.System(2) != one {
		t.Errorf("Generations = %+v, %v; want %s after %s", all, err, two, one)
	}
	broken := named("db", "3") // fails last, so the guard has to restore everything
	broken.Behaviour = map[string]fleettest.Behaviour{"boot": {Exit: 1}}
	b.wantEach(b.deploy(runner.Request{Built: b.closure(broken).Out}), tfhosts.RolledBack, two, twoWrapped, two)
	b.wantEach(b.deploy(runner.Request{Built: oneWrapped}), tfhosts.CheckRefused, two, twoWrapped, two)
	b.want(b.rollback(oneWrapped), tfhosts.Restored, one)
}

func TestSlowUnknownSystemIsNotReplaced(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	careful := tfhosts.NodeSettings{ReplaceUnknown: new(false)}
	// Only the host builds these, so this machine never has them.
	remote := func(version string, settings tfhosts.NodeSettings) tfhosts.Verdict {
		c, err := fleettest.NewClosure(t.TempDir(), named("db", "only-on-the-host-"+version))
		if err != nil {
			t.Fatal(err)
		}
		settings.BuildOn = "target"
		return b.deploy(runner.Request{Node: b.node(c.File), Settings: settings})
	}
	want := func(what string, v tfhosts.Verdict, status tfhosts.Status) {
		t.Helper()
		if v.Status != status {
			t.Fatalf("%s: %s, want %s", what, v, status)
		}
	}
	b.asDeployRS(b.closure(named("db", "1")).Out)
	want("this machine has the old system", remote("a", careful), tfhosts.Deployed)
	want("tf-hosts has deployed the old system", remote("b", careful), tfhosts.Deployed)
	b.shell("rm /nix/var/tf-hosts-deployed") // as if another tool had deployed it
	want("the old system is unknown", remote("a", careful), tfhosts.CheckRefused)
	want("the old system is the wanted one", remote("b", careful), tfhosts.Unchanged)
	want("the old system was taken over", remote("a", careful), tfhosts.Deployed)
	b.shell("rm /nix/var/tf-hosts-deployed")
	want("forced", remote("b", tfhosts.NodeSettings{ReplaceUnknown: new(true)}), tfhosts.Deployed)
}

// isAllOn reports whether a host runs a system without failures, and has it as its profile and boot default.
func isAllOn(seen tfhosts.Observed, system string) bool {
	bootsIt := seen.Default == "" || seen.Default == system
	isWell := len(seen.FailedUnits) == 0 && !seen.ScriptFailed
	runsIt := seen.Running == system && seen.Profile == system
	return runsIt && bootsIt && isWell
}
