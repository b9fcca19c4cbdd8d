package guard

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

func TestOutcomeIsReadInPieces(t *testing.T) {
	o := Outcome{Record: "r"}
	for _, answer := range []string{
		"state alive\nphase switch\nlog one\nlogged 1\nend yes\n",
		"state ended\nverdict rolled_back units failed\nunstarted a.service\nlog two words\nlogged 9\nend yes\n",
	} {
		var err error
		if o, err = o.with(host.Answer(answer)); err != nil {
			t.Fatalf("the answer %q counts as incomplete", answer)
		}
	}
	want := Outcome{
		Record: "r", Result: "rolled_back", Reason: "units failed", unstarted: []string{"a.service"}, Log: []string{"one", "two words"},
		state: "ended", phase: "switch", logged: 9,
	}
	if diff := cmp.Diff(want, o, cmp.AllowUnexported(Outcome{})); diff != "" {
		t.Errorf("outcome (-want +got):\n%s", diff)
	}
	if _, err := o.with("state alive\nlog three\n"); err == nil || len(o.Log) != 2 {
		t.Errorf("an answer that is cut off counts as complete: %v, log %q", err, o.Log)
	}
}

func TestLogOfAnActivationIsLimited(t *testing.T) {
	o, _ := Outcome{}.with(host.Answer(strings.Repeat("log more\n", 100_000) + "log " + strings.Repeat("long", 1<<20) + "\nlog last\nend yes\n"))
	o.forgetOldLog()
	if log := strings.Join(o.Log, "\n"); len(log) > 100_000 || !strings.HasSuffix(log, "\nlast") {
		t.Errorf("%d bytes are kept, with the last line %q", len(log), o.Log[len(o.Log)-1])
	}
}

func TestWhichActivationIsUnderWay(t *testing.T) {
	const path = "/nix/store/new"
	for _, row := range []struct {
		record, goal string
		underWay     bool
	}{
		{"r alive none switch " + path, system.Switch, true},
		{"r alive confirm switch " + path, system.Switch, true},
		{"r alive confirm switch /nix/store/other", system.Switch, false},
		{"r alive confirm test " + path, system.Test, false},
		{"r alive boot switch " + path, system.Switch, false}, // it was confirmed
		{"r gone confirm switch " + path, system.Switch, false},
		{"r ended committed switch " + path, system.Switch, false},
	} {
		a := Activation{Wanted: system.Wanted{Path: path, Goal: row.goal}, Earlier: []string{row.record}}
		if got := underWay(a) == "r"; got != row.underWay {
			t.Errorf("the activation %q is under way: %v, want %v", row.record, got, row.underWay)
		}
	}
}
