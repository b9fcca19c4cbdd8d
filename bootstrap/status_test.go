package bootstrap

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// TestWantedSystems: the system of an identity comes from the last verdict, otherwise from Nix.
// After a failed deploy, it is unknown.
func TestWantedSystems(t *testing.T) {
	dir := t.TempDir()
	record := &workdir.Record{Version: 1, Nodes: map[string]workdir.NodeRecord{
		"a": {Identity: "/nix/store/one.drv", Built: "/nix/store/one", Verdict: tfhosts.Verdict{Status: tfhosts.Deployed}},
		"b": {Identity: "/nix/store/old.drv", Built: "/nix/store/old", Verdict: tfhosts.Verdict{Status: tfhosts.Degraded}},
	}}
	var warned []string
	cfg := &Config{
		Setup: &tfhosts.Setup{Backend: tfhosts.HTTPBackend{Address: "http://h/s"}}, StateDir: dir,
		Events: func(e tfhosts.Event) { warned = append(warned, e.Message) },
		Hosts: &modelHosts{outputs: func(ids []string) map[string]string {
			if ids[0] == "/nix/store/known.drv" {
				return map[string]string{ids[0]: "/nix/store/known"}
			}
			return nil
		}},
	}
	path := workdir.Path(dir, "http://h/s")
	if err := errors.Join(workdir.MakePrivate(path), record.Write(path, nil)); err != nil {
		t.Fatal(err)
	}
	instance := func(name, identity, status string) string {
		return fmt.Sprintf(`{"index_key":%q,"status":%q,"attributes":{"triggers_replace":{"value":["conf","h",%q,"",""]}}}`, name, status, identity)
	}
	stateOf := func(instances ...string) string {
		return `{"resources":[{"type":"terraform_data","name":"nixos","instances":[` + strings.Join(instances, ",") + `]}]}`
	}
	known := instance("c", "/nix/store/known.drv", "")
	for _, c := range []struct {
		name  string
		state string
		err   error
		warns bool
		want  map[string]string // system by node
	}{
		{"verdict, then Nix", stateOf(instance("a", "/nix/store/one.drv", ""), known), nil, false, map[string]string{"a": "/nix/store/one", "c": "/nix/store/known"}},
		{"a store path", stateOf(instance("a", "/nix/store/path", ""), known), nil, false, map[string]string{"a": "/nix/store/path", "c": "/nix/store/known"}},
		{"a tainted node", stateOf(instance("a", "/nix/store/one.drv", ""), instance("b", "/nix/store/two.drv", "tainted")), nil, false, map[string]string{"a": "/nix/store/one", "b": ""}},
		{"a derivation that is not here", stateOf(instance("a", "/nix/store/away.drv", ""), known), nil, false, map[string]string{"a": "", "c": "/nix/store/known"}},
		{"no backend: the verdicts, of which one failed", "", errors.New("away"), true, map[string]string{"a": "/nix/store/one", "b": ""}},
		{"an encrypted state", `{"encrypted_data":"x"}`, nil, true, map[string]string{"a": "/nix/store/one", "b": ""}},
	} {
		warned = nil
		nodes, err := cfg.wanted(t.Context(), []string{"a", "b", "c"}, []byte(c.state), c.err)
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		got := map[string]string{}
		for name, n := range nodes {
			got[name] = n.system
		}
		if diff := cmp.Diff(c.want, got); diff != "" || len(warned) > 0 != c.warns {
			t.Errorf("%s: warned %q (-want +got):\n%s", c.name, warned, diff)
		}
	}
}

func TestObservedTable(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 0, 0, time.Local)
	const one, two = "/nix/store/0123456789abcdefghijklmnopqrstuv-one", "/nix/store/zyxwvutsrqponmlkjihgfedcba987654-two"
	seen := []tfhosts.Observed{
		{Node: "a", Wanted: one, Running: one, Default: one, Booted: two, NeedsReboot: true, Since: at},
		{Node: "b", Wanted: one, Running: two, Booted: two, Drift: []string{"running", "units"}, FailedUnits: []string{"x.service", "y\x1b.service"}, Pending: two},
		{Node: "c", Status: tfhosts.AuthFailed, Error: "refused", Hint: "do this"},
		{Node: "d", Tainted: true, Pending: one},
		{Node: "e", Pending: one},
		{Node: "f", Wanted: one, Running: one, Pending: two},
		{Node: "g"},
	}
	var b bytes.Buffer
	if err := (StatusResult{Nodes: seen}).Write(&b); err != nil {
		t.Fatal(err)
	}
	want := `NODE  STATE                           RUNNING        DEFAULT  BOOTED                       SINCE             FAILED UNITS
a     ok                              01234567…-one  same     zyxwvuts…-two, needs reboot  2026-01-02 03:04  -
b     drifted: running,units; pending  zyxwvuts…-two  -        same                         -                 x.service y�.service
c     auth_failed                     -              -        -                            -                 -
d     tainted                         -              -        -                            -                 -
e     unknown; pending                -              -        -                            -                 -
f     pending                         01234567…-one  -        -                            -                 -
g     unknown                         -              -        -                            -                 -
`
	if diff := cmp.Diff(strings.Fields(want), strings.Fields(b.String())); diff != "" {
		t.Errorf("(-want +got):\n%s\n%s", diff, b.String())
	}
	if lines := strings.Split(b.String(), "\n"); strings.Index(lines[0], "RUNNING") != len("b     drifted: running,units; pending  ") {
		t.Errorf("the columns are not aligned:\n%s", b.String())
	}
	for _, c := range []struct {
		of   []tfhosts.Observed
		want int
	}{
		{seen, tfhosts.ExitNodesFailed}, {seen[:2], tfhosts.ExitChanges}, {seen[3:], tfhosts.ExitOK}, {nil, tfhosts.ExitOK},
	} {
		if got := (StatusResult{Nodes: c.of}).Code(); got != c.want {
			t.Errorf("Code of %d nodes = %d, want %d", len(c.of), got, c.want)
		}
	}
	b.Reset()
	if err := (StatusResult{Nodes: seen}).WriteJSON(&b, ""); err != nil || !json.Valid(b.Bytes()) || strings.Count(b.String(), "\n") != 1 {
		t.Errorf("as JSON: %v\n%s", err, b.String())
	}
}

func TestObservedSteps(t *testing.T) {
	seen := StatusResult{Nodes: []tfhosts.Observed{{Node: "a"}}, Steps: []tfhosts.ObservedStep{
		{Address: `conn3x_file.web__x["deb1/a"]`, Host: "h1", Drift: []string{"mode", "sha256"}, Summary: "/etc/x: content and mode have changed"},
		{Address: "conn3x_file.y\x1b", Host: "h2"},
		{Address: "conn3x_file.z", Host: "h1", Error: "nobody answers"},
		{Address: "conn3x_file.u", Host: "h1", Error: "nobody answers"},
	}}
	var b bytes.Buffer
	if err := seen.Write(&b); err != nil {
		t.Fatal(err)
	}
	_, got, _ := strings.Cut(b.String(), "HOST")
	want := `  ADDRESS  STEPS  STATE
deb1  h1       3      1 drifted; 2 not checked
h2    h2       1      ok
deb1: /etc/x: content and mode have changed
To see the differences: tf-hosts plan
`
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	b.Reset()
	cfg := Config{Stdout: &b, Width: func() int { return 80 }}
	if err := cfg.WriteStatus(StatusResult{Steps: seen.Steps}); err != nil || !strings.HasPrefix(b.String(), "HOST") {
		t.Errorf("a person sees a table of nodes, but there are none (%v):\n%s", err, b.String())
	}
	var reported []string
	seen.ReportErrors(func(e tfhosts.Event) { reported = append(reported, e.Message) })
	if diff := cmp.Diff([]string{"steps on h1: conn3x_file.z: nobody answers"}, reported); diff != "" {
		t.Errorf("reported (-want +got):\n%s", diff)
	}
	for n, want := range []int{tfhosts.ExitOK, tfhosts.ExitChanges, tfhosts.ExitChanges, tfhosts.ExitNodesFailed} {
		if got := (StatusResult{Steps: seen.Steps[:n]}).Code(); got != want {
			t.Errorf("Code of %d steps = %d, want %d", n, got, want)
		}
	}
	b.Reset()
	if err := (StatusResult{Steps: seen.Steps[:1]}).Write(&b); err != nil || strings.Contains(b.String(), "NODE") {
		t.Errorf("a fleet without nodes (%v):\n%s", err, b.String())
	}
}
