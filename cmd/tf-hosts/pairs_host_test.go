package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The tests of this file use machines together with another feature. TestSlowYear draws such combinations at random.

const allowMachines = "--allow=destroy-machine,change-machine"

func TestSlowMachinesWithBatchesOfACircuit(t *testing.T) {
	t.Parallel()
	e := newEstate(t, shape{batches: true}, "a1", "a2")
	e.want(0, "apply") // their host keys are pinned at the first contact
	e.wantInFile("a1", "a2")

	e.addHost("a3")
	e.release(badVersion)
	res := e.want(tfhosts.ExitNodesFailed, "apply")
	if got := e.withBadVersion(); len(got) != 1 {
		t.Fatalf("the bad version has reached %q, want one host\n%s", got, res.stderr)
	}

	// A host that is removed or replaced needs no login.
	e.release("1")
	e.setDead("a2", true)
	e.removeHost("a2")
	res = e.converge("apply", "--allow=destroy-machine:a2")
	if strings.Contains(res.stderr, "(a2)") {
		t.Errorf("the order has a batch for the machine that is removed:\n%s", res.stderr)
	}
}

func TestSlowReplacedMachineGetsAllSteps(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]shape{
		"fixed address":     {fixedAddresses: true, keysInGraph: true},
		"address of a plan": {batches: true, keysInGraph: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEstate(t, s, "a1", "a2")
			e.want(0, "apply")
			e.setDead("a2", true)
			e.replaceHost("a2")
			e.release("1")

			// A selection changes no machine, although the steps of a1 depend on all of them.
			e.wantDone(e.wantOnly("a1", func() result { return e.want(0, "apply", "--on", "a1", "-auto-approve") }), "a1")
			res := e.wantOnly("", func() result { return e.want(tfhosts.ExitFailed, "apply", "-auto-approve", "--allow=change-machine") })
			if !strings.Contains(res.stderr, "destroy-machine:a2") {
				t.Errorf("the refusal does not name what to allow:\n%s", res.stderr)
			}
			e.converge("apply", "--allow=destroy-machine:a2")
		})
	}
}

func TestSlowDeadHostsStopNoOther(t *testing.T) {
	t.Parallel()
	e := newEstate(t, shape{waves: true, keys: true, keysInGraph: true}, "n1", "n2", "a1")
	e.want(0, "apply")

	e.setDead("n1", true) // the canary has no change, but the release may have killed it; so going on needs the flag
	e.changeSystem("n2")
	e.release("1")
	e.wantDone(e.want(tfhosts.ExitNodesFailed, "apply", "--skip-unreachable"), "n2", "a1")

	e.setDead("a1", true)
	e.changeSystem("n1")
	e.replaceHost("n2")
	e.wantDone(e.want(tfhosts.ExitNodesFailed, "apply", "--skip-unreachable", allowMachines), "n2")
}

// Machines take minutes, and people keep editing.
func TestSlowEditDuringTheStageOfMachines(t *testing.T) {
	t.Parallel()
	e := newEstate(t, shape{keysInGraph: true}, "n1", "a1")
	e.want(0, "apply")
	before := e.look()
	e.addHost("n2")
	e.cloud.OnCreate = func(string) {
		e.changeSystem("n1")
		e.release("1")
	}
	res := e.want(tfhosts.ExitFailed, "apply")
	if after := e.look(); after["n1"] != before["n1"] || after["a1"] != before["a1"] {
		t.Fatalf("edits were deployed that nobody has approved: %q\n%s", after, res.stderr)
	}
	e.cloud.OnCreate = nil

	// A saved plan has all stages, and the order of the waves.
	e.runner["waves"] = [][]string{{"n2"}}
	e.replaceHost("a1")
	e.want(0, "plan", "-out=saved")
	if got := batches(e.converge("apply", "saved")); len(got) == 0 || !slices.Contains(strings.Split(got[0], ", "), "n2") {
		t.Errorf("the stages are %q, want n2 first", got)
	}
}

func TestSlowKilledAfterAMachineWasDestroyed(t *testing.T) {
	t.Parallel()
	e := newEstate(t, shape{keysInGraph: true}, "a1", "a2")
	e.want(0, "apply")
	e.removeHost("a2")
	e.applyUntil(e.rig, "apply.done", []string{"apply", allowMachines})
	e.converge("apply", allowMachines, "--reclaim-own-lock")
}

// The file has the key of the old machine, and the state has its steps. The new one answers at the same address.
func TestSlowRefusedLoginOnAMachineThatIsReplaced(t *testing.T) {
	t.Parallel()
	e := newEstate(t, shape{fixedAddresses: true}, "a1")
	e.want(0, "apply")
	e.writeFile("infra/facts.tf", fmt.Sprintf("data \"conn3x_host\" \"a1\" {\nssh {\nhost = %q\nuser = \"root\"\nprivate_key_file = %q\n}\n}\n", e.host("a1").Addr(), e.fleet.KeyFile()))
	e.want(0, "apply")
	if _, err := e.host("a1").Shell(t.Context(), "rm /root/.ssh/authorized_keys"); err != nil {
		t.Fatal(err)
	}
	if said := e.want(tfhosts.ExitFailed, "apply").stderr; !strings.Contains(said, "cannot log in") {
		t.Errorf("a machine that stays must accept its login:\n%s", said)
	}

	e.replaceHost("a1")
	e.applyUntil(e.rig, "machines.read", []string{"apply", allowMachines})
	e.converge("apply", allowMachines, "--reclaim-own-lock")
}

func TestSlowFreshRunnerMeetsAMachineOfAKilledRun(t *testing.T) {
	t.Parallel()
	e := newEstate(t, shape{fixedAddresses: true}, "a1", "a2")
	e.want(0, "apply")
	e.replaceHost("a1")
	e.applyUntil(e.rig, "machines.read", []string{"apply", allowMachines})
	e.want(0, "apply", "--on", "a2", "--reclaim-own-lock")
	runner := e.with("BOOTSTRAP_STATE_DIR=" + t.TempDir())
	e.wantDone(runner.want(0, "apply", allowMachines), "a1", "a2")
	runner.want(0, "plan", "-detailed-exitcode")
}
