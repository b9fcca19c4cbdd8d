package system

import (
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
)

func TestParseState(t *testing.T) {
	at := time.Unix(1700000000, 0).UTC()
	for _, row := range []struct {
		name, answer string
		want         State
	}{
		{
			"before a deploy", "machine x86_64\nrunning " + somePath + "\ngeneration system-12-link\nfree 123\ninodes 45\nnix yes\nend yes\n",
			State{Machine: "x86_64", Running: somePath, Generation: 12, FreeBytes: 123, FreeInodes: 45, HasNix: true},
		},
		{"no boot loader that names a system", "default unknown\nend yes\n", State{DefaultUnknown: true, FreeBytes: -1, FreeInodes: -1}},
		{
			"status", "since 1700000000\nbooted_at 1700000000\nreboot kernel\ntrial yes\nend yes\n",
			State{Since: at, BootedAt: at, Unbooted: []string{"kernel"}, OnTrial: true, FreeBytes: -1, FreeInodes: -1},
		},
		{"a host without stat and /proc", "since \nbooted_at 0\nend yes\n", State{FreeBytes: -1, FreeInodes: -1}},
	} {
		got, err := parseState(host.Answer(row.answer))
		if diff := cmp.Diff(row.want, got, cmp.AllowUnexported(got.UnitFacts)); diff != "" || err != nil {
			t.Errorf("%s: error %v (-want +got):\n%s", row.name, err, diff)
		}
	}
	if _, err := parseState("machine x86_64\nrunning /nix/store/a\n"); !errors.Is(err, host.ErrIncomplete) {
		t.Errorf("an answer that is cut off gives %v, want host.ErrIncomplete", err)
	}
}

func TestDifferences(t *testing.T) {
	s := State{Running: "new", Profile: "old", Default: "old"}
	for _, row := range []struct {
		goal string
		want []string
	}{
		{Switch, []string{"default", "profile"}},
		{Boot, []string{"default", "profile"}},
		{Test, nil},
	} {
		var got []string
		for _, d := range s.Differences(Wanted{Path: "new", Goal: row.goal}) {
			got = append(got, d.Part)
		}
		if diff := cmp.Diff(row.want, got); diff != "" {
			t.Errorf("goal %s (-want +got):\n%s", row.goal, diff)
		}
	}
	s.Default = "" // no boot loader names a system
	if !s.Has(Wanted{Path: "old", Goal: Boot}) {
		t.Error("an unknown boot default counts as a difference")
	}
}

func TestRebootFor(t *testing.T) {
	t.Parallel()
	early, late := time.Unix(1, 0), time.Unix(2, 0)
	staged := []tfhosts.HistoryEntry{{System: "b", Verdict: tfhosts.RebootPending}, {System: "c", Verdict: tfhosts.RolledBack}}
	for name, row := range map[string]struct {
		state State
		want  []string
	}{
		"switched":                 {State{Running: "a", Profile: "a", Unbooted: []string{"kernel"}}, []string{"kernel"}},
		"staged by another tool":   {State{Running: "a", Profile: "b", Since: early, ProfileSince: late}, []string{"staged system"}},
		"staged, then a bad test":  {State{Running: "a", Profile: "b", Since: late, ProfileSince: early, History: staged}, []string{"staged system"}},
		"staged, and booted since": {State{Running: "b", Profile: "b", History: staged}, nil},
		"a test":                   {State{Running: "b", Profile: "a", Since: late, ProfileSince: early}, nil},
	} {
		if diff := cmp.Diff(row.want, row.state.RebootFor()); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}
