package approval

import (
	"errors"
	"io"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func answer(yes bool, err error) Config {
	return Config{Ask: func(string) (bool, error) { return yes, err }}
}

func TestWhatCoversANeed(t *testing.T) {
	for _, row := range []struct {
		name string
		cfg  Config
		kind consent.Kind
		want bool
	}{
		{"nothing", Config{}, consent.Destroy, false},
		{"yes", answer(true, nil), consent.DestroyMachine, true},
		{"no", answer(false, nil), consent.DestroyMachine, false},
		{"a closed terminal", answer(true, io.EOF), consent.Destroy, false},
		{"-auto-approve", Config{AutoApprove: true}, consent.Destroy, true},
		{"-auto-approve", Config{AutoApprove: true}, consent.DestroyMachine, false},
		{"-auto-approve", Config{AutoApprove: true}, consent.ChangeMachine, false},
		{"-auto-approve", Config{AutoApprove: true}, consent.Resume, false},
		{"a saved plan", Config{IsSavedPlan: true}, consent.DestroyMachine, true},
		{"a saved plan", Config{IsSavedPlan: true}, consent.Resume, false},
		{"a saved plan", Config{IsSavedPlan: true}, consent.StaleCheckout, false},
		{"--allow", Config{Allow: consent.Allowed{"resume"}}, consent.Resume, true},
		{"--allow of another kind", Config{Allow: consent.Allowed{"stale-checkout"}}, consent.Resume, false},
		{"--allow for another host", Config{Allow: consent.Allowed{"resume:db"}}, consent.Resume, false},
	} {
		err := New(row.cfg).Approve([]consent.Need{{Kind: row.kind, Host: "web"}}, "apply?", false)
		if row.want && err != nil || !row.want && !errors.Is(err, ErrDeclined) {
			t.Errorf("%s should cover %s: %t; got %v", row.name, row.kind, row.want, err)
		}
	}
}

// Root on a host can write any commit into its history.
func TestClaimOfAHostFailsOnlyItsNode(t *testing.T) {
	a := New(Config{})
	err := a.Approve([]consent.Need{{Kind: consent.StaleCheckout, Host: "web", Alone: true}}, "apply?", false)
	if err != nil || a.Refusal("web", nil) == nil || a.Refusal("db", nil) != nil {
		t.Errorf("the run ends with %v, web with %v, and db with %v", err, a.Refusal("web", nil), a.Refusal("db", nil))
	}
}

func TestAnswerCoversOnlyWhatWasShown(t *testing.T) {
	needs := func(run string) []consent.Need {
		return []consent.Need{{Kind: consent.Resume, Host: "web", Objects: []string{run}}}
	}
	a := New(answer(true, nil))
	if err := errors.Join(a.Approve(needs("1"), "apply?", false), a.Check(needs("1"))); err != nil {
		t.Fatal(err)
	}
	if a.Check(needs("2")) == nil {
		t.Error("the answer covers a later rollback")
	}
	if a.Forget(); a.Check(needs("1")) == nil {
		t.Error("the answer outlives its plan")
	}
}

func TestDifferencesNeedAnAnswer(t *testing.T) {
	changed := proposal.Differences{Changed: []string{"a.b"}}
	for name, row := range map[string]struct {
		cfg  Config
		d    proposal.Differences
		want bool
	}{
		"none":          {Config{}, proposal.Differences{}, true},
		"-auto-approve": {Config{AutoApprove: true}, changed, false},
		"yes":           {answer(true, nil), changed, true},
		"no":            {answer(false, nil), changed, false},
		"another host":  {answer(true, nil), proposal.Differences{Foreign: []string{"a.b"}}, false},
	} {
		if err := New(row.cfg).AcceptDifferences(t.Context(), "wave 2", row.d); (err == nil) != row.want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestHintCoversAllForeignChanges(t *testing.T) {
	err := ErrForeign([]string{`conn3x_file.a["web1"]`, `conn3x_file.a["web2"]`, `conn3x_file.b["web2"]`})
	exit, _ := errors.AsType[*tfhosts.ExitError](err)
	if hint := exit.Hint.String(); !strings.HasSuffix(hint, ": -target=conn3x_file.a -target=conn3x_file.b") {
		t.Errorf("hint = %q, want each resource once", hint)
	}
}
