package bootstrap

import (
	"context"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// The next run may find a rescue system on a machine whose installation has finished.
func TestSlowNewMachineIsErasedOnlyOnce(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.maxFailures = "2"
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		deploy(ctx, req)
		if req.Name == "a" {
			if err := req.Remember(tfhosts.OwnMachine{}); err != nil {
				t.Error(err)
			}
		}
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.InstallFailed}
	}
	r.expect(tfhosts.ExitNodesFailed, "a! b!", "apply")
	r.expect(tfhosts.ExitNodesFailed, "a b!", "apply")
}

// Our installation fails, and a colleague installs the machine. After a failed deploy, our note must not hold again.
func TestSlowNoteEndsWhenAColleagueHasDeployed(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.maxFailures = "2"
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		deploy(ctx, req)
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.InstallFailed}
	}
	r.expect(tfhosts.ExitNodesFailed, "a! b!", "apply")
	ours, err := workdir.ReadMachines(r.workDir())
	if err != nil {
		t.Fatal(err)
	}
	r.deploy = deploy
	r.expect(0, "a! b!", "apply")
	if err := ours.Write(r.workDir(), nil); err != nil {
		t.Fatal(err)
	}
	r.expect(0, "", "apply")
	r.expect(0, "", "taint", "a")
	r.expect(0, "a", "apply")
}
