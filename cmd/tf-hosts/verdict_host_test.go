package main

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// verdictEvent returns the only verdict in the output of a run with --json.
func verdictEvent(t *testing.T, stderr string) (tfhosts.Verdict, string) {
	t.Helper()
	var found []string
	for line := range strings.Lines(stderr) {
		if gjson.Get(line, "kind").Str == tfhosts.EventVerdict {
			found = append(found, line)
		}
	}
	if len(found) != 1 {
		t.Fatalf("%d verdicts in:\n%s", len(found), stderr)
	}
	var e tfhosts.Event
	if err := json.Unmarshal([]byte(found[0]), &e); err != nil {
		t.Fatal(err)
	}
	return *e.Verdict, gjson.Get(found[0], "verdict").Raw
}

// verdictKeys returns all members that a verdict can have in JSON, except for "tolerated".
func verdictKeys() []string {
	return strings.Fields("bytes_arrived bytes_copied ended exit_code failed_units generation health hint log new_path node old_path seconds message started status unit")
}

// The event and verdict.json have every field of a verdict. The same system stays degraded until its
// units run. Then the host restarts for a new kernel.
func TestSlowVerdictOfADegradedNode(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	h := fleet.Hosts[0]
	r := newRig(t, fleet)
	r.onHost("prod.app1", h)
	r.runner["health"] = []any{map[string]any{"name": "demo", "unit": fleettest.DemoUnit}}
	newKernel := map[string]string{"kernel": "another kernel\n"}
	one := r.system("prod.app1", fleettest.ClosureSpec{Version: "1", Marker: "one"})
	r.want(0, "apply")

	dry := r.system("prod.app1", fleettest.ClosureSpec{
		Version: "dry", Behaviour: map[string]fleettest.Behaviour{"dry-activate": {Shell: "echo would start bad.service; echo and nothing else"}},
	})
	// The output of the host during an activation is the result, and must be complete.
	run := r.with("nixos_conf="+dry.File, "host="+h.Addr(), "host_key="+h.HostKey(), "key_file="+fleet.KeyFile(), "username=root", "ssh_opts=[]")
	if res := run.want(0, "run", "--goal", "dry-activate"); res.stdout != "Not checking switch inhibitors (action = dry-activate)\nwould stop the following units: tf-hosts-demo.service\n"+
		"would activate the configuration...\nwould start the following units: tf-hosts-demo.service\nwould start bad.service\nand nothing else\n" {
		t.Errorf("stdout of run --goal dry-activate = %q", res.stdout)
	} else if strings.Count(res.stderr, "dry_run") != 1 {
		t.Errorf("run prints its verdict more than once:\n%s", res.stderr)
	}
	r.wantRuns(h, one, "one")
	r.wantPlan(2)

	// A service in a crash loop: systemd never reports it as failed.
	r.runner["limits"] = map[string]any{"units": 6, "steady": 2}
	loop := "[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=/bin/sh -c 'echo this unit fails on purpose; exit 1'\nRestart=always\nRestartSec=5\n"
	two := r.system("prod.app1", fleettest.ClosureSpec{
		Version: "2", Marker: "two", PayloadPaths: 1, PayloadBytes: 50000,
		Files: newKernel, Units: map[string]string{"bad.service": loop},
	})
	first := r.degraded(t)
	want := tfhosts.Verdict{
		Node: "prod.app1", Status: tfhosts.Degraded, Code: 18, OldPath: one.Out, NewPath: two.Out, Generation: 3,
		Message: "the new system runs, but these units failed: bad.service", FailedUnits: []string{"bad.service"},
		RestartedUnits: []string{"bad.service", fleettest.DemoUnit},
		Health:         []tfhosts.HealthResult{{Name: "demo", When: "after", OK: true, Tries: 1, Message: fleettest.DemoUnit + " is active"}},
	}
	if diff := cmp.Diff(want, first, cmpopts.IgnoreFields(tfhosts.Verdict{}, "Hint", "Log", "Unit", "Seconds", "BytesCopied", "BytesArrived", "Started", "Ended"),
		cmpopts.IgnoreFields(tfhosts.HealthResult{}, "Seconds")); diff != "" {
		t.Errorf("verdict (-want +got):\n%s", diff)
	}
	for i := range reflect.TypeFor[tfhosts.Verdict]().NumField() {
		if f := reflect.TypeFor[tfhosts.Verdict]().Field(i); reflect.ValueOf(first).Field(i).IsZero() && !slices.Contains([]string{"Tolerated", "Rollback", "OnlyKeys", "OnlyReboot", "Specialisation", "Steps", "OfNode"}, f.Name) {
			t.Errorf("%s is empty in %+v", f.Name, first)
		}
	}
	delete(first.Seconds, "watch") // a busy deployer may ask only after it
	steps := slices.Sorted(maps.Keys(first.Seconds))
	if diff := cmp.Diff(strings.Fields("activate confirm connect copy health observe verify"), steps); diff != "" {
		t.Errorf("seconds per step (-want +got):\n%s", diff)
	}
	for step, seconds := range first.Seconds {
		if seconds <= 0 {
			t.Errorf("step %q took %v s", step, seconds)
		}
	}
	if !strings.HasPrefix(first.Hint.String(), "ssh ") || !strings.HasSuffix(first.Hint.String(), "'journalctl -u bad.service -n 100'") ||
		!strings.HasPrefix(first.Unit, "tf-hosts-prod.app1-") || first.BytesArrived < 50000 || !first.Ended.After(first.Started) {
		t.Errorf("verdict = %+v", first)
	}
	if log := strings.Join(first.Log, "\n"); !strings.Contains(log, "bad.service: this unit fails on purpose") {
		t.Errorf("log of the failed unit:\n%s", log)
	}
	if _, err := h.Exec(t.Context(), "systemctl", "cat", first.Unit); err == nil {
		t.Errorf("the unit %q is still on the host", first.Unit)
	}

	// As in a retry of a pipeline.
	again := r.degraded(t)
	if again.OldPath != two.Out || !slices.Equal(again.FailedUnits, first.FailedUnits) {
		t.Errorf("the second verdict = %+v", again)
	}
	r.wantPlan(2)
	if o := r.observed(tfhosts.ExitChanges, "--on", "prod.app1")["prod.app1"]; !o.NeedsReboot || !o.Tainted {
		t.Errorf("with another kernel, status says %+v", o)
	}

	three := r.system("prod.app1", fleettest.ClosureSpec{Version: "3", Marker: "three", Files: newKernel})
	boots := h.Boots()
	res := r.want(0, "apply", "--verbose", "--reboot-if-needed", "--allow=unguarded-reboot")
	r.wantRuns(h, three, "three")
	if h.Boots() != boots+1 || !strings.Contains(res.stderr, "kernel") {
		t.Errorf("%d restarts, stderr:\n%s", h.Boots()-boots, res.stderr)
	}
	if o := r.observed(0)["prod.app1"]; o.NeedsReboot || o.Booted != three.Out {
		t.Errorf("after the restart, status says %+v", o)
	}
}

// degraded applies, requires that the only node ends degraded, and returns the verdict, which must
// be the same in the event and in the record.
func (r *rig) degraded(t *testing.T) tfhosts.Verdict {
	t.Helper()
	res := r.want(tfhosts.ExitNodesFailed, "apply", "--json")
	r.wantVerdicts(map[string]tfhosts.Status{"prod.app1": tfhosts.Degraded})
	reported, raw := verdictEvent(t, res.stderr)
	keys := slices.Sorted(maps.Keys(gjson.Parse(raw).Map()))
	if missing := slices.DeleteFunc(verdictKeys(), func(k string) bool { return slices.Contains(keys, k) }); len(missing) > 0 && !slices.Equal(slices.Sorted(slices.Values(missing)), []string{"bytes_arrived", "bytes_copied"}) {
		t.Errorf("the event lacks %q:\n%s", missing, raw)
	}
	if diff := cmp.Diff(reported, r.record().Nodes["prod.app1"].Verdict); diff != "" {
		t.Errorf("the event and the record differ (-event +record):\n%s", diff)
	}
	b, err := os.ReadFile(filepath.Join(r.workDir(), "verdict.json"))
	if err != nil {
		t.Fatal(err)
	}
	onRecord := gjson.GetBytes(b, `nodes.prod\.app1`).Map()
	for _, k := range keys {
		if _, ok := onRecord[k]; !ok {
			t.Errorf("verdict.json lacks %q", k)
		}
	}
	return reported
}
