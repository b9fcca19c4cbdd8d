package main

import (
	"os/exec"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func (r *rig) git(args ...string) {
	r.t.Helper()
	if out, err := exec.Command("git", append([]string{"-C", r.dir, "-c", "user.name=a", "-c", "user.email=a@example.org"}, args...)...).CombinedOutput(); err != nil {
		r.t.Fatalf("git %q: %v\n%s", args, err, out)
	}
}

// commitFile commits a new file, so that no two commits have the same tree.
func (r *rig) commitFile(name string) {
	r.t.Helper()
	r.writeFile(name, name)
	r.git("add", name)
	r.git("commit", "-m", name)
}

// filesCircuit returns a circuit that writes a text to some files in /srv on the host web.
func filesCircuit(text string, names ...string) string {
	var steps strings.Builder
	for _, name := range names {
		steps.WriteString("step \"" + name + "\" {\nfile {\npath = \"/srv/" + name + "\"\ncontent = \"" + text + "\"\n}\n}\n")
	}
	return "circuit \"main\" {\nhosts = { web = \"{web}\" }\nssh {\nuser = \"root\"\nprivate_key_file = \"{key}\"\n}\n" + steps.String() + "}\n"
}

func TestSlowSquashedHotfixNeedsNoConsentLater(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web", "app")
	r.onHost("app", r.hosts["app"])
	release := func(version string) *fleettest.Closure {
		r.circuit("main.circuit.hcl", filesCircuit(version, "version"))
		return r.system("app", fleettest.ClosureSpec{Version: version})
	}
	r.git("init", "-q", "-b", "main")
	r.commitFile("first")
	r.git("checkout", "-q", "-b", "hotfix")
	r.commitFile("fix")
	release("1")
	r.want(0, "apply")

	r.git("checkout", "-q", "main")
	r.commitFile("unrelated")
	r.git("branch", "without-fix")
	r.commitFile("squashed")
	r.want(0, "apply")

	system := release("2")
	r.git("checkout", "-q", "without-fix")
	r.want(tfhosts.ExitFailed, "apply")
	r.git("checkout", "-q", "hotfix") // it is still as good as main
	if res := r.want(0, "plan"); strings.Contains(res.stderr, "--allow") {
		t.Errorf("the branch that was deployed needs consent:\n%s", res.stderr)
	}
	r.git("checkout", "-q", "main")
	r.want(0, "apply")
	r.wantRuns(r.hosts["app"], system, "2")
}

func TestSlowStepsOfAKilledRunAreNamed(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web")
	r.circuit("main.circuit.hcl", filesCircuit("1", "stays"))
	r.want(0, "apply")

	// As after the end of a runner, the state lacks the new step of the run, and its entry in the history has no end.
	r.circuit("main.circuit.hcl", filesCircuit("2", "stays", "left"))
	r.want(0, "apply")
	r.want(0, "state", "rm", "conn3x_file.main__left")
	r.on("web", "sed -i '$d' /nix/var/tf-hosts-history")

	r.circuit("main.circuit.hcl", filesCircuit("1", "stays"))
	_, warning, _ := strings.Cut(r.want(0, "apply").stderr, "was cut off")
	if warning, _, _ = strings.Cut(warning, "\n"); !strings.Contains(warning, "/srv/left") || strings.Contains(warning, "/srv/stays") {
		t.Errorf("the warning ends with %q, want only the step that was left", warning)
	}
	if res := r.want(0, "apply"); strings.Contains(res.stderr, "/srv/left") {
		t.Errorf("it is named again:\n%s", res.stderr)
	}
}

func TestSlowRevokedStepWithoutAReceiptIsNoSuccess(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web")
	r.circuit("main.circuit.hcl", strings.ReplaceAll(filesCircuit("1", "stays", "revoked"), "file {", "file {\non_remove = \"delete\""))
	r.want(0, "apply")
	r.on("web", "rm -r /var/lib/tf-hosts/receipts")
	r.circuit("main.circuit.hcl", filesCircuit("1", "stays"))
	r.want(tfhosts.ExitNodesFailed, "apply")
}

// The way out of a lockout is to remove its step. The rollback has removed the receipt together with the file.
func TestSlowStepThatWasRolledBackLeavesQuietly(t *testing.T) {
	r := newGuardRig(t)
	r.login += shortTrial
	r.steps(motd, badDropIn+`; on_remove = "delete" => reload ssh`)
	r.wantVerdict(tfhosts.RolledBack)
	r.wantLogin()
	r.steps(motd)
	r.want(0, "apply")
}

func TestSlowRemovedKeyIsNamedOnceOnAFreshRunner(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{})
	r := newRig(t, fleet)
	r.onHost("a", fleet.Hosts[0])
	r.nodes["a"]["keys"] = map[string]any{"token": map[string]any{"env": "TOKEN"}}
	r.system("a", fleettest.ClosureSpec{Version: "1"})
	r.with("TOKEN=1").want(0, "apply")

	delete(r.nodes["a"], "keys")
	for range 2 { // a refused run must not write its address into the history
		r.with("TF_HTTP_ADDRESS="+r.address+"-typo").want(tfhosts.ExitLostState, "apply")
	}
	for _, want := range []bool{true, false} {
		said := r.with("BOOTSTRAP_STATE_DIR="+t.TempDir()).want(0, "apply").stderr
		if got := strings.Contains(said, "rm -f /var/lib/keys/token"); got != want {
			t.Errorf("the key is named: %v, want %v\n%s", got, want, said)
		}
	}
}
