package bootstrap

import (
	"bytes"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/checkout/checkouttest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowAnswerDoesNotOutliveItsPlan(t *testing.T) {
	t.Parallel()
	r := newRig(t, 0)
	has := func(names string) {
		r.inProject("main.tf", `resource "terraform_data" "r" { for_each = toset(split(" ", "`+names+`")) }`)
	}
	has("keep scratch")
	r.want(0, "apply")
	has("keep")
	var questions []string
	r.configure = func(c *Config) {
		c.AskIfNeeded = func(question string) (bool, error) {
			questions = append(questions, question)
			if len(questions) > 1 {
				return false, nil
			}
			has("keep scratch database")
			r.onMachine("ann").want(0, "apply")
			has("keep")
			return true, nil
		}
	}
	r.want(tfhosts.ExitFailed, "apply")
	if len(questions) != 2 || !strings.Contains(questions[1], "database") || !bytes.Contains(r.state(t), []byte("database")) {
		t.Errorf("the questions were %q, and the state is %s", questions, r.state(t))
	}
}

// The state does not change if somebody deploys with another state while the question waits.
func TestSlowAnswerCoversOneCommit(t *testing.T) {
	t.Parallel()
	a := withHistories(newRig(t, 1))
	a.origin.Commit = checkouttest.Run(t, a.dir, "git init -q; c first; git rev-parse HEAD")
	deployByAnn := func(digit string) {
		origin := tfhosts.Origin{Who: "ann", Commit: strings.Repeat(digit, 40)}
		a.activate(app0, tfhosts.HistoryEntry{Origin: origin, System: "/nix/store/other", Verdict: tfhosts.Deployed})
	}
	deployByAnn("a")
	a.ask = func(string) (bool, error) {
		deployByAnn("b")
		return true, nil
	}
	a.deploys(tfhosts.ExitNodesFailed, "")
	a.deploys(0, app0)
}
