package main

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// newCommit adds an empty commit to a repository in the directory of the setup, and returns its ID.
func (r *rig) newCommit() string {
	r.t.Helper()
	fleettest.Tool(r.t, "git")
	cmd := exec.Command("sh", "-c", "git init -q 2>/dev/null && git -c user.name=a -c user.email=a@b.test commit -q --allow-empty -m x && git rev-parse HEAD")
	cmd.Dir = r.dir
	out, err := cmd.Output()
	if err != nil {
		r.t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

// asJobOf returns the rig as a CI job that has kept nothing from earlier ones.
func (r *rig) asJobOf(who string) *rig {
	return r.with("GITHUB_RUN_ID=7", "GITHUB_TRIGGERING_ACTOR="+who, "GITHUB_SERVER_URL=https://ci.test", "GITHUB_REPOSITORY=a/b",
		"BOOTSTRAP_STATE_DIR="+filepath.Join(r.t.TempDir(), "work"))
}

// history returns the entries of the only host that the arguments select.
func (r *rig) history(args ...string) []tfhosts.HistoryEntry {
	r.t.Helper()
	res := r.want(0, append([]string{"history", "--json"}, args...)...)
	var doc struct{ Hosts []tfhosts.HostHistory }
	if err := json.Unmarshal([]byte(res.stdout), &doc); err != nil || len(doc.Hosts) != 1 {
		r.t.Fatalf("want the history of one host: %v\n%s", err, res.stdout)
	}
	return doc.Hosts[0].Entries
}

func TestSlowHistoryOfANode(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	h := fleet.Hosts[0]
	r := newRig(t, fleet)
	r.onHost("app", h)
	if _, err := h.Shell(t.Context(), "head -c 200000 /dev/urandom >/nix/var/tf-hosts-history"); err != nil {
		t.Fatal(err)
	}
	first, one := r.newCommit(), r.system("app", fleettest.ClosureSpec{Version: "1.0", Marker: "one"})
	r.asJobOf("ann").want(0, "apply")
	r.asJobOf("bob").want(0, "apply", "--redeploy", "app")

	second := r.newCommit()
	r.writeFile("token", "a secret")
	r.nodes["app"]["keys"] = map[string]any{"token": map[string]any{"file": "token"}}
	r.asJobOf("cat").want(0, "apply")
	wantInOrder(t, r.asJobOf("dan").want(0, "status").stdout, "BY", "app", "cat "+second[:8])

	two := r.system("app", fleettest.ClosureSpec{Version: "2.0", Units: map[string]string{"bad.service": fleettest.FailingUnit()}})
	r.asJobOf("ann").want(tfhosts.ExitNodesFailed, "apply")
	r.asJobOf("bob").want(0, "rollback", "app")
	if o := r.asJobOf("dan").observed(tfhosts.ExitChanges)["app"]; o.Reason != "restored" || o.Last.Who != "bob" {
		t.Errorf("status after a rollback on another machine: %+v", o)
	}
	r.asJobOf("dan").want(tfhosts.ExitFailed, "rollback", "app") // the other system is broken

	three := r.system("app", fleettest.ClosureSpec{Version: "3.0"})
	r.runner["limits"] = map[string]any{"steady": 2, "guard": 5}
	(&guardRig{circuitRig: &circuitRig{rig: r.asJobOf("eve").with("TF_HOSTS_ALLOW=resume")}}).killAt("activate.reconnect")
	r.server.Close()
	var all []tfhosts.HistoryEntry
	eventually(t, time.Minute, "the end of the trial", func() bool {
		all = r.asJobOf("dan").history("app")
		return all[len(all)-1].Verdict != ""
	})
	names := map[string]string{first: "first", second: "second", one.Drv: "1", two.Drv: "2", three.Drv: "3"}
	var got []string
	for _, e := range all {
		got = append(got, fmt.Sprintf("%s %s %s %s keys=%t rollback=%t", e.Who, names[e.Commit], names[e.Identity], e.Verdict, e.Is(tfhosts.EntryKeys), e.Is(tfhosts.EntryRollback)))
		state := "http://localhost/state/test/fleet"
		if e.Is(tfhosts.EntryRollback) {
			state = "" // it uses none, and evaluates no system
		}
		if e.Link != "https://ci.test/a/b/actions/runs/7" || e.State != state || e.Before == "" || e.System == "" {
			t.Errorf("incomplete entry: %+v", e)
		}
	}
	want := []string{
		"ann first 1 deployed keys=false rollback=false",
		"bob first 1 unchanged keys=false rollback=false",
		"cat second  deployed keys=true rollback=false",
		"ann second 2 degraded keys=false rollback=false",
		"bob second  restored keys=false rollback=true",
		"eve second 3 rolled_back keys=false rollback=false",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("history (-want +got):\n%s", diff)
	}
	wantInOrder(t, r.want(0, "history").stdout, "app", "1.0", first[:8], "ann", "https://ci.test/", "4 <", "restored", "1.0", "bob", "rolled_back", "3.0")
	r.want(tfhosts.ExitUsage, "history", "nobody")
}

func TestSlowHistoryOfACircuit(t *testing.T) {
	r := newGuardRig(t)
	commit := r.newCommit()
	const note = `note file path = "/home/deploy/note"; on_remove = "delete"; content = `
	r.steps(motd, note+`"1"`)
	r.asJobOf("ann").want(0, "apply")
	r.asJobOf("bob").want(0, "apply") // changes nothing
	r.want(0, "plan")
	wantInOrder(t, r.want(0, "status").stdout, "BY", "web1", "ann "+commit[:8])
	r.steps(motd, note+`"2"`, `bad command command = "false"`)
	r.asJobOf("cat").want(tfhosts.ExitFailed, "apply")
	r.asJobOf("dan").want(0, "destroy", "-auto-approve")
	var got []string
	for _, e := range r.asJobOf("eve").with("TF_HTTP_ADDRESS=http://127.0.0.1:1/none").history("web1") {
		got = append(got, fmt.Sprint(e.Who, " ", e.Verdict, " ", e.Commit == commit))
	}
	if diff := cmp.Diff([]string{"ann deployed true", "cat incomplete true", "dan deployed true"}, got); diff != "" {
		t.Errorf("history (-want +got):\n%s", diff)
	}

	// A login without root has its own history. If it cannot write there, its steps run anyway.
	r.login = "user = \"deploy\"\n"
	r.on("web1", "runuser -u deploy -- mkdir -p /home/deploy/.local/state/tf-hosts/history")
	r.steps(note + `"3"`)
	r.want(0, "apply")
	r.on("web1", "rmdir /home/deploy/.local/state/tf-hosts/history")
	r.steps(note + `"4"`)
	r.asJobOf("fay").want(0, "apply")
	if all := r.asJobOf("eve").history(); len(all) != 1 || all[0].Who != "fay" {
		t.Errorf("history without root: %+v", all)
	}
}
