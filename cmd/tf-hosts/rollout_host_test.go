package main

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// rolloutRig has hosts with an app that logs its starts. The app listens some seconds after its start, unless its version is "bad".
type rolloutRig struct {
	*circuitRig
	names []string
}

const appUnit = `[Unit]
StartLimitIntervalSec=0
[Service]
ExecStartPre=/bin/sh -c 'cat /srv/version >>/srv/starts'
ExecStart=/usr/bin/perl /srv/app
`

const appProgram = `use IO::Socket::INET;
open my $version, "/srv/version" or die;
sleep if <$version> =~ /bad/;
sleep %d;
my $server = IO::Socket::INET->new(LocalPort => 8080, Listen => 99, ReuseAddr => 1) or die;
close $_ while $_ = $server->accept;
`

func newRolloutRig(t *testing.T, startSeconds int, names ...string) *rolloutRig {
	t.Helper()
	t.Parallel()
	r := &rolloutRig{newCircuitRig(t, names...), names}
	for _, name := range names {
		r.on(name, fmt.Sprintf("cat >/etc/systemd/system/app.service <<'E'\n%sE\ncat >/srv/app <<'E'\n%sE\necho 0 >/srv/version; systemctl start app",
			appUnit, fmt.Sprintf(appProgram, startSeconds)))
	}
	return r
}

// appCircuit returns a circuit that writes a version and restarts the app. more are its further settings and steps.
func appCircuit(hosts, version, more string) string {
	return `circuit "app" {
  hosts = ` + hosts + `
` + appLogin + `
  step "version" {
    file {
      path    = "/srv/version"
      content = "` + version + `\n"
    }
    notify = [handler.restart]
  }
  step "check" {
    command {
      command  = "test ! -e /srv/broken"
      triggers = [conn3x_file.app__version[each.key].revision]
    }
  }
` + more + `
  handler "restart" {
    service {
      name   = "app"
      settle = "0s"
    }
  }
}
`
}

const appLogin = "ssh {\nuser = \"deploy\"\nbecome = true\nprivate_key_file = \"{key}\"\n}\n"

func appReady(timeout string) string {
	return "step \"ready\" {\nwait_for {\nport = 8080\ntimeout = \"" + timeout + "\"\n}\n}\n"
}

// hostList returns the value of hosts for some hosts.
func hostList(names ...string) string {
	var entries []string
	for _, name := range names {
		entries = append(entries, fmt.Sprintf("%s = \"{%[1]s}\"", name))
	}
	return "{ " + strings.Join(entries, ", ") + " }"
}

func (r *rolloutRig) app(version, more string) {
	r.t.Helper()
	r.circuit("app.circuit.hcl", appCircuit(hostList(r.names...), version, more))
}

// wantStarts requires the versions that have started on each host since the last call, in the order of the hosts.
func (r *rolloutRig) wantStarts(want ...string) {
	r.t.Helper()
	var got []string
	for _, name := range r.names {
		got = append(got, strings.Join(strings.Fields(r.on(name, "sed /^0/d /srv/starts; : >/srv/starts")), " "))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		r.t.Fatalf("started versions on %s (-want +got):\n%s", r.names, diff)
	}
}

// wantResults requires a row in the table for each host, in the order of the hosts. "" stands for a missing row.
func (r *rolloutRig) wantResults(res result, want ...tfhosts.Status) {
	r.t.Helper()
	_, table, _ := strings.Cut(res.stderr, "[verdict]")
	got := make([]tfhosts.Status, len(r.names))
	for i, name := range r.names {
		if row := regexp.MustCompile(`(?m)^\s*` + name + ` +(\w+)`).FindStringSubmatch(table); row != nil {
			got[i] = tfhosts.Status(row[1])
		}
	}
	if !slices.Equal(got, want) {
		r.t.Fatalf("the results of %s are %q, want %q\n%s", r.names, got, want, res.stderr)
	}
}

// batches returns the hosts of each batch or wave of a run.
func batches(res result) (all []string) {
	for _, m := range regexp.MustCompile(`\[[^\]]*(?:batch|wave|circuit)[^\]]*\] (.*)`).FindAllStringSubmatch(res.stderr, -1) {
		all = append(all, m[1])
	}
	return all
}

func (r *rolloutRig) wantBatches(res result, want ...string) {
	r.t.Helper()
	if got := batches(res); !slices.Equal(got, want) {
		r.t.Fatalf("the batches are %q, want %q\n%s", got, want, res.stderr)
	}
}

func (r *rolloutRig) answers(host string) bool {
	conn, err := net.DialTimeout("tcp", r.hosts[host].Addr()+":8080", time.Minute)
	return err == nil && conn.Close() == nil
}

// poll is a client of all hosts. It fails the test if two are down at once. The result stops it.
func (r *rolloutRig) poll() (stop func()) {
	var stopped atomic.Bool
	var polling sync.WaitGroup
	polling.Go(func() {
		for ; !stopped.Load(); <-time.After(100 * time.Millisecond) {
			down := slices.DeleteFunc(slices.Clone(r.names), r.answers)
			if len(down) > 1 && !r.answers(down[0]) { // it was down before and after the second one
				r.t.Errorf("down at the same time: %s", down)
				return
			}
		}
	})
	return func() {
		stopped.Store(true)
		polling.Wait()
	}
}

// onFreshRunner removes what this machine has recorded about earlier applies.
func (r *rolloutRig) onFreshRunner() {
	r.t.Helper()
	if err := os.Remove(filepath.Join(r.workDir(), "verdict.json")); err != nil {
		r.t.Fatal(err)
	}
}

const (
	perHost     = "strategy = \"per_host\"\n"
	batchesOf1  = perHost + "batch_size = 1\n"
	someFailed  = tfhosts.ExitNodesFailed
	isDone      = tfhosts.Deployed
	notStarted  = tfhosts.NotStarted
	stepsFailed = tfhosts.StepFailed
)

// An app needs 12 seconds to start. In batches of one, three of four hosts always answer, even if a version never gets ready. The
// circuit is in a module that knows nothing of batches, and has an output that reads each host.
func TestSlowRollingRestart(t *testing.T) {
	r := newRolloutRig(t, 12, "web1", "web2", "web3", "web10")
	apply := []string{"apply", "--batch-size", "1"}
	if err := os.MkdirAll(filepath.Join(r.dir, "circuits", "app"), 0o700); err != nil {
		t.Fatal(err)
	}
	write := func(version, timeout string) {
		r.circuit("app/main.tf", appCircuit("var.hosts", "${var.app}", appReady(timeout))+`variable "hosts" {}
variable "app" {}
output "sums" { value = { for name, _ in var.hosts : name => conn3x_file.app__version[name].sha256 } }`)
		r.circuit("main.tf", fmt.Sprintf("module \"app\" {\nsource = \"./app\"\nhosts = %s\napp = %q\n}\noutput \"sums\" { value = module.app.sums }", hostList(r.names...), version))
	}
	eventually(t, 2*time.Minute, "the app", func() bool { return !slices.ContainsFunc(r.names, func(name string) bool { return !r.answers(name) }) })
	defer r.poll()()

	write("1", "2m")
	res := r.want(0, apply...)
	r.wantBatches(res, "web1", "web2", "web3", "web10")
	r.wantResults(res, isDone, isDone, isDone, isDone)
	r.wantStarts("1", "1", "1", "1")
	r.converged()

	write("bad", "3s")
	r.wantResults(r.want(someFailed, apply...), tfhosts.Degraded, notStarted, notStarted, notStarted)
	for range 2 {
		r.onFreshRunner()
		r.wantResults(r.want(someFailed, apply...), stepsFailed, notStarted, notStarted, notStarted)
	}
	r.wantStarts("bad", "", "", "")

	write("1", "2m") // the bad version must not keep the good one from starting
	r.want(0, apply...)
	r.wantStarts("1", "", "", "")
	r.converged()
}

// Of four independent hosts, one fails and one is down. The others finish, and the next apply does only the rest.
func TestSlowIndependentHosts(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2", "web3", "web4")
	const copied = "step \"copy\" {\nfile {\npath = \"/srv/copy\"\nsource_path = \"/srv/version\"\n}\n}\n"
	r.app("1", perHost+copied)
	r.on("web2", "touch /srv/broken")
	r.wantResults(r.want(tfhosts.ExitFailed, "apply", "--strategy", "lockstep"), tfhosts.Incomplete, stepsFailed, tfhosts.Incomplete, tfhosts.Incomplete)
	r.wantStarts("", "", "", "")
	r.on("web2", "rm /srv/broken")
	r.wantResults(r.want(0, "apply"), isDone, isDone, isDone, isDone)
	r.wantStarts("1", "1", "1", "1")

	// A step that runs in every apply is not repeated for the others, and a copy gets what the failed apply has written.
	always := "step \"always\" {\ncommand {\ncommand = \"echo x >>/srv/always\"\ntriggers = [timestamp()]\n}\n}\n"
	r.circuit("app.circuit.hcl", strings.Replace(appCircuit(hostList(r.names...), "2", perHost+copied), `step "version"`, always+`step "version"`, 1))
	r.on("web2", "touch /srv/broken")
	r.on("web4", "systemctl stop ssh.service")
	r.wantResults(r.want(someFailed, "apply"), isDone, stepsFailed, isDone, tfhosts.Unreachable)
	r.wantStarts("2", "", "2", "")
	if got := r.on("web1", "cat /srv/always /srv/copy"); got != "x\n2\n" {
		t.Errorf("the log of the command and the copy are %q", got)
	}

	r.app("2", perHost+copied)
	r.on("web2", "rm /srv/broken")
	r.on("web4", "systemctl start ssh.service")
	r.wantResults(r.want(0, "apply", "--on-failed", "--on", "!web4"), "", isDone, "", "")
	r.wantResults(r.want(0, "apply"), isDone, "", isDone, isDone) // the others only lose a step
	r.wantStarts("", "2", "", "2")
	r.converged()
}

// Without batches, a version that never gets ready fails the apply, too, and does not keep the next version from starting.
func TestSlowBadVersionWithoutBatches(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2")
	wantText := func(got, want string) {
		t.Helper()
		if !strings.Contains(got, want) {
			t.Errorf("%s is missing in:\n%s", want, got)
		}
	}
	r.app("1", appReady("1m"))
	r.want(0, "apply")
	r.app("bad", appReady("1s"))
	r.wantResults(r.want(tfhosts.ExitFailed, "apply", "--on", "web1"), tfhosts.Degraded, "")
	wantText(r.want(tfhosts.ExitChanges, "status").stdout, `conn3x_wait_for.app__ready["web1"]`)
	wantText(r.want(0, "history", "web1").stdout, string(tfhosts.Degraded))
	r.app("2", appReady("1m"))
	r.want(0, "apply", "--on-failed")
	r.wantStarts("1 bad 2", "1")

	r.app("3", appReady("1m"))
	r.on("web2", "systemctl stop ssh.service")
	wantText(r.want(someFailed, "apply", "--batch-size", "1").stderr, "--skip-unreachable")
}

// The app listens only some seconds after its handler has ended.
func TestSlowCircuitWaitsUntilAnotherIsReady(t *testing.T) {
	r := newRolloutRig(t, 4, "db")
	r.app("1", appReady("1m"))
	r.circuit("client.circuit.hcl", "circuit \"client\" {\nhosts = "+hostList("db")+"\n"+appLogin+
		"step \"query\" {\ndepends_on = [circuit.app]\ncommand {\ncommand = \"grep 1 /srv/starts && ss -ltn | grep :8080\"\n}\n}\n}\n")
	r.want(0, "apply")
}

// The step role needs what only the handler makes, and the last wait changes with each version.
func TestSlowStepsThatNeedTheirHandler(t *testing.T) {
	r := newRolloutRig(t, 0, "db")
	apply := func(version string, code int, texts ...string) {
		t.Helper()
		const isUp = `"tail -n 1 /srv/starts | grep -v bad"`
		r.app(version, "step \"role\" {\ncommand {\ncommand = "+isUp+"\nunless = "+isUp+"\nstdin_wo = \""+version+"\"\n}\n}\n"+
			"step \"ready\" {\nwait_for {\npath = \"/srv/starts\"\ncontains = \""+version+"\"\ntimeout = \"20s\"\n}\n}\n")
		out := r.want(code, "apply").stderr
		for _, text := range texts {
			if !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
				t.Errorf("%s is missing in:\n%s", text, out)
			}
		}
	}
	apply("0", 0, "(1 not run)")
	apply("bad", tfhosts.ExitFailed, "the new secret is not used", "has not run", `the condition of step "role" of circuit app is no longer met`)
	const restart = "exec --sudo --on db -- systemctl restart app"
	apply("2", tfhosts.ExitFailed, `handler "restart" of circuit app is still due`, restart)
	r.want(0, strings.Fields(restart)...)
	apply("2", 0)
}

// The hosts of circuits are selected, skipped and put into waves and batches like nodes. The circuit app depends on db.
func TestSlowOneSetOfHosts(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2", "zdb")
	write := func(version string) {
		r.circuit("app.circuit.hcl", strings.Replace(appCircuit(hostList("web1", "web2"), version, ""), "notify =", "depends_on = [conn3x_file.db__schema]\nnotify =", 1)+`
circuit "db" {
  hosts = `+hostList("web2", "zdb")+"\n"+appLogin+`
  step "schema" {
    for_each = ["x"]
    when     = each.key == "zdb"
    file {
      path    = "/srv/schema"
      content = "`+version+`"
    }
  }
}
output "sums" { value = [for name in ["web1", "web2"] : conn3x_file.app__version[name].sha256] }`)
	}
	write("1")
	r.want(tfhosts.ExitUsage, "apply", "--on", "web3")
	logins := r.sshCount(r.hosts["web2"])
	r.wantResults(r.want(0, "apply", "--on", "web1"), isDone, "", "")
	if r.sshCount(r.hosts["web2"]) != logins {
		t.Error("--on web1 has connected to web2")
	}

	// The step that all others need exists only on the dead host.
	r.on("zdb", "systemctl stop ssh.service")
	r.wantResults(r.want(someFailed, "apply", "--skip-unreachable"), "", isDone, tfhosts.Unreachable)
	r.wantResults(r.want(someFailed, "apply", "--strategy", "per_host"), "", "", tfhosts.Unreachable)
	r.on("zdb", "systemctl start ssh.service")
	r.wantStarts("1", "1", "")

	write("2")
	r.more["runner"] = map[string]any{"waves": [][]string{{"web2"}}}
	r.wantBatches(r.want(0, "apply"), "zdb", "web2", "web1")
	r.wantStarts("2", "2", "")
	r.converged()

	// A saved plan keeps its batches. The host that is down goes first, and its failure stops the rest.
	delete(r.more, "runner")
	write("bad")
	check := []string{"--batch-size", "50%", "--health-check", "grep -v bad /srv/version", "--health-timeout", "1s"}
	r.on("web2", "echo bad >/srv/version")
	r.want(0, "plan", "--on", "@app", "-out=saved")
	r.wantResults(r.want(someFailed, append([]string{"apply", "saved"}, check...)...), notStarted, tfhosts.Degraded, "")
	r.onFreshRunner()
	r.wantResults(r.want(someFailed, append([]string{"apply", "--on-failed"}, check...)...), "", tfhosts.Degraded, "")
	r.wantResults(r.want(someFailed, append([]string{"apply", "--on", "@app"}, check...)...), notStarted, tfhosts.Degraded, "")
	r.wantResults(r.want(someFailed, append([]string{"apply", "--on", "@app", "--max-failures", "1"}, check...)...), tfhosts.Degraded, tfhosts.Degraded, "")
	r.want(someFailed, append([]string{"apply", "--on", "@app"}, check...)...) // nothing is left to change, and still nothing works

	// A check that passes ends the failure of a host, although nothing changes there.
	r.want(0, "apply", "--on", "@app", "--health-check", "true")
	write("3")
	r.wantResults(r.want(0, "apply", "--on-failed"), "", "", "")
}

// Each batch has its own plan. Together they must do what the first plan has shown, or say what is left.
func TestSlowBatchesAddUpToThePlan(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2")
	const peer = "step \"peer\" {\ncommand {\ncommand = \"true\"\ntriggers = [conn3x_file.app__version[\"web2\"].revision]\n}\n}\n"
	r.circuit("app.circuit.hcl", appCircuit(hostList(r.names...), "1${substr(terraform_data.now.output, 0, 0)}", batchesOf1)+`resource "terraform_data" "now" { input = timestamp() }
import {
  to = conn3x_file.app__version["web2"]
  id = "deploy@{web2}:/srv/version"
}`)
	r.wantResults(r.want(0, "apply"), isDone, isDone)

	r.app("2", batchesOf1+peer)
	r.wantResults(r.want(someFailed, "apply", "-auto-approve"), tfhosts.Incomplete, isDone)
	r.wantResults(r.want(0, "apply"), isDone, "")
	r.wantStarts("1 2", "1 2")

	r.circuit("app.circuit.hcl", appCircuit(hostList(r.names...), "2", strings.Replace(peer, "peer", "other", 1))+"moved {\nfrom = conn3x_command.app__peer\nto = conn3x_command.app__other\n}\n")
	if res := r.want(tfhosts.ExitFailed, "apply", "--on", "web1"); !strings.Contains(res.stderr, "with: -refresh-only") {
		t.Errorf("there is no way out:\n%s", res.stderr)
	}
	r.want(0, "apply", "-refresh-only")
	r.want(0, "apply", "--on", "web1")
}

// A version that has broken one host reaches no other one, also from a fresh runner, and its repair is not held up.
func TestSlowBrokenHostComesFirst(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2")
	const token = "a-token-in-a-check"
	write := func(version string) {
		r.circuit("app.circuit.hcl", appCircuit(hostList(r.names...), version, batchesOf1+
			"step \"ready\" {\nwait_for {\ncommand = sensitive(\"! grep -e bad -e ${local.token} /srv/version\")\ntimeout = \"1s\"\n}\n}\n")+
			"locals { token = \""+token+"\" }\n"+
			"circuit \"base\" {\nhosts = "+hostList(r.names...)+"\n"+appLogin+"step \"motd\" {\nfile {\npath = \"/srv/motd\"\ncontent = \""+version+"\"\n}\n}\n}\n")
	}
	write("1")
	r.want(0, "apply")
	write("bad")
	res := r.want(someFailed, "apply")
	if record, err := os.ReadFile(filepath.Join(r.workDir(), "verdict.json")); err != nil || strings.Contains(res.stderr+string(record), token) {
		t.Errorf("a sensitive check is in the log or the verdicts (%v):\n%s", err, res.stderr)
	}
	write("2") // base comes first, while the app on web1 is still down
	r.wantResults(r.want(0, "apply"), isDone, isDone)
	r.wantStarts("1 bad 2", "1 2")

	r.app("3", batchesOf1)
	r.on("web2", "mkdir /etc/systemd/system/app.service.d; printf '[Service]\\nExecStartPre=false' >/etc/systemd/system/app.service.d/x.conf; systemctl daemon-reload")
	r.want(someFailed, "apply", "--on", "web2")
	r.onFreshRunner()
	for range 2 { // the first one leaves web1 incomplete, because it removes base
		r.want(someFailed, "apply")
	}
	r.on("web1", "grep -x 2 /srv/version")
	r.on("web2", "rm -r /etc/systemd/system/app.service.d; systemctl daemon-reload")

	r.want(0, "apply", "--on", "web2")
	r.on("web2", "systemctl stop ssh.service") // it has no changes left
	r.wantResults(r.want(someFailed, "apply"), notStarted, tfhosts.Unreachable)
}

// A host that leaves its circuit gets no health check: its service may be gone, and only the state has its login.
func TestSlowLeavingHostIsNotChecked(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2")
	write := func(hosts ...string) {
		r.circuit("app.circuit.hcl", strings.Replace(appCircuit(hostList(hosts...), "1", ""), "path ", "on_remove = \"delete\"\npath ", 1))
	}
	write("web1", "web2")
	r.want(0, "apply")
	write("web1")
	r.want(0, "apply", "-auto-approve", "--health-check", "touch /srv/checked; test -e /srv/version", "--health-timeout", "1m")
	r.on("web2", "test ! -e /srv/checked && test ! -e /srv/version")
}

// A rollout is killed at each of its operations. The next apply continues it, and each handler has run once.
func TestSlowRolloutIsKilled(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2", "web3")
	for i, at := range rotation.Due([]struct {
		op    string
		count int32
	}{{"wave.begin", 2}, {"apply", 1}, {"apply.done", 1}, {"hosts.continue", 1}, {"hosts.health", 1}, {"receipt.write", 1}}) {
		version := fmt.Sprint(i + 1)
		r.app(version, perHost+"batch_size = 2\nmax_failures = 1\n"+strings.Replace(appReady("1m"), "port", "triggers = { v = "+version+" }\nport", 1))
		r.on("web1", "touch /srv/broken")
		reached, killed := make(chan struct{}), make(chan struct{})
		var seen atomic.Int32
		cmd, _, stderr := r.asking(func(op string) {
			if op == at.op && seen.Add(1) == at.count {
				close(reached)
				<-killed
			}
		}).with(asksAll + "=1").command("apply")
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		select {
		case <-reached:
			if err := cmd.Process.Kill(); err != nil || <-ended == nil {
				t.Fatalf("the apply has survived SIGKILL: %v", err)
			}
			close(killed)
		case err := <-ended:
			t.Fatalf("the apply ended before %s: %v\n%s", at.op, err, stderr)
		}
		r.on("web1", "rm /srv/broken")
		r.want(0, "apply")
		r.wantStarts(version, version, version)
	}
	r.converged()
}

// An independent host still waits for what the user has made it depend on, and for a step with run_once.
func TestSlowIndependentHostsWait(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2")
	step := func(name, more string) string {
		return fmt.Sprintf("step %q {\n%s\nfile {\npath = \"/srv/%[1]s\"\ncontent = \"VERSION\"\n}\n}\n", name, more)
	}
	second := "circuit \"second\" {\nhosts = " + hostList(r.names...) + "\n" + perHost + appLogin + step("later", "depends_on = [conn3x_command.app__check]") + "}\n" +
		"resource \"terraform_data\" \"dns\" {\ninput = \"VERSION\"\ndepends_on = [conn3x_command.app__check]\n}\n"
	for i, row := range rotation.Due([]struct {
		name, step, beside string
		flags              []string
		want               tfhosts.Status
	}{
		{name: "depends_on", step: step("later", "depends_on = [conn3x_command.app__check]"), want: tfhosts.Incomplete},
		{name: "a result of another host", step: step("later", `only_if = conn3x_command.app__check["web2"].exit_code == 0`), want: tfhosts.Incomplete},
		{name: "run_once", step: step("later", "run_once = true"), flags: []string{"--strategy", "per_host"}, want: tfhosts.Incomplete},
		{name: "another circuit", beside: second, want: tfhosts.Incomplete},
		{name: "another circuit, with the flag", beside: second, flags: []string{"--strategy", "per_host"}, want: isDone},
		{name: "another circuit, in batches", beside: second, flags: []string{"--batch-size", "1", "--max-failures", "1"}, want: isDone},
	}) {
		t.Log(row.name)
		version := fmt.Sprint(i + 1)
		r.circuit("app.circuit.hcl", strings.ReplaceAll(appCircuit(hostList(r.names...), version, perHost+row.step)+row.beside, "VERSION", version))
		r.on("web2", "touch /srv/broken")
		r.wantResults(r.want(someFailed, append([]string{"apply"}, row.flags...)...), row.want, stepsFailed)
		if got := r.on("web1", "cat /srv/later || :"); (got == version) != (row.want == isDone) {
			t.Errorf("%s: the later step on web1 has written %q", row.name, got)
		}
		if got := r.backendState().Get(`resources.#(name=="dns").instances.0.attributes.input.value`).Str; got == version {
			t.Errorf("%s: a resource that depends on the failed step was applied", row.name)
		}
		r.on("web2", "rm /srv/broken")
		r.want(0, "apply")
		r.wantStarts(version, version)
	}

	r.circuit("app.circuit.hcl", appCircuit(hostList(r.names...), "7", step("once", "run_once = true\non = \"web2\"")))
	r.more["runner"] = map[string]any{"waves": [][]string{{"web1"}}}
	r.want(tfhosts.ExitUsage, "apply", "-auto-approve")
	r.wantBatches(r.want(0, "apply", "-auto-approve", "--no-waves", "--batch-size", "1"), "web2", "web1")
}

// OpenTofu was killed before it had stored the new files. Only their receipts show that the handlers are due.
func TestSlowBatchesFindDueHandlers(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2")
	r.app("1", "")
	r.want(0, "apply")
	before := r.want(0, "state-pull").stdout
	r.app("2", batchesOf1)
	r.want(0, "apply", "-target=conn3x_file.app__version")
	before, err := sjson.Set(before, "serial", r.backendState().Get("serial").Int()+1)
	if err != nil {
		t.Fatal(err)
	}
	r.writeFile("before.tfstate", before)
	r.want(0, "state-push", "before.tfstate")
	r.wantBatches(r.want(0, "apply"), "web1", "web2")
	r.wantStarts("1 2", "1 2")
	r.converged()
}

// A batch is back from its reboot before the next one starts, and a serial handler does not wait for the hosts of later batches.
func TestSlowBatchesReboot(t *testing.T) {
	r := newRolloutRig(t, 0, "web1", "web2")
	const reboot = "step \"reboot\" {\nreboot {\ntriggers = { version = conn3x_file.app__version[each.key].revision }\n}\n}\n"
	boots := []int{r.hosts["web1"].Boots(), r.hosts["web2"].Boots()}
	roll := func(version string, code int, reboots ...int) {
		t.Helper()
		r.circuit("app.circuit.hcl", strings.Replace(appCircuit(hostList(r.names...), version, reboot), "settle", "serial = true\nsettle", 1))
		r.want(code, "apply", "--batch-size", "1", "--health-check", "grep -v bad /srv/version", "--health-timeout", "1s")
		for i, name := range r.names {
			if got := r.hosts[name].Boots() - boots[i]; got != reboots[i] {
				t.Errorf("after version %s, %s has rebooted %d times, want %d", version, name, got, reboots[i])
			}
		}
	}
	eventually(t, time.Minute, "the app", func() bool { return r.answers("web1") && r.answers("web2") })
	defer r.poll()()
	roll("1", 0, 1, 1)
	r.converged()
	roll("bad", someFailed, 2, 1)
	r.wantStarts("1 bad", "1")
}

// A branch moves between two batches. No host gets a commit that the plan did not show.
func TestSlowBranchMovesDuringARollout(t *testing.T) {
	t.Parallel()
	r := &rolloutRig{newCircuitRigWith(t, fleettest.Tools, "web1", "web2"), []string{"web1", "web2"}}
	push := func(version string) {
		for _, name := range r.names {
			r.on(name, "git init -q -b main /srv/repo; cd /srv/repo; echo "+version+" >version; git add .; git -c user.name=a -c user.email=a@example.org commit -qm next")
		}
	}
	wantVersions := func(want string) {
		t.Helper()
		if got := r.on("web1", "cat /srv/app/version") + r.on("web2", "cat /srv/app/version"); got != want {
			t.Errorf("the hosts have the versions %q, want %q", got, want)
		}
	}
	r.circuit("app.circuit.hcl", "circuit \"app\" {\nhosts = "+hostList(r.names...)+"\n"+batchesOf1+appLogin+"step \"code\" {\ngit {\nrepo = \"/srv/repo\"\ndest = \"/srv/app\"\n}\n}\n}\n")
	push("1")
	r.want(0, "apply")
	push("2")
	var waves atomic.Int32
	r.asking(func(op string) {
		if op == "wave.begin" && waves.Add(1) == 2 {
			push("3")
		}
	}).with(asksAll+"=1").want(tfhosts.ExitFailed, "apply")
	wantVersions("2\n1\n")
	r.want(0, "apply")
	wantVersions("3\n3\n")
}
