package provider

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// handled is a circuit with a file, a command that watches it and a handler.
const handled = `
locals {
  hosts = { web1 = "web1", web2 = "web2" }
}

variable "v" {
  default = 1
}

resource "terraform_data" "v" {
  triggers_replace = var.v
}

resource "conn3x_file" "web__config" {
  for_each  = local.hosts
  path      = "{dir}/config"
  content   = "one\n"
  mode      = "0644"
  on_remove = "forget"
  directory_mode = "0755"
  # more
  {ssh}
}

resource "conn3x_command" "web__watch" {
  for_each   = local.hosts
  command    = "echo ran >>{dir}/watched"
  triggers   = { config = conn3x_file.web__config[each.key].revision }
  depends_on = [conn3x_file.web__config]
  {ssh}
}

resource "conn3x_service_action" "web__restart" {
  for_each   = local.hosts
  name       = "{unit}"
  action     = "restart"
  settle     = "0s"
  triggers   = [conn3x_file.web__config[each.key].revision]
  depends_on = [conn3x_command.web__watch]
  {ssh}
}
`

// table is a fleet with a circuit, which counts how often handlers and watchers run.
type table struct {
	*deployer
	folder string
	config string
}

func newTable(t *testing.T, fleet *fleettest.Fleet, name string) *table {
	t.Helper()
	tb := &table{deployer: newDeployer(t, fleet, RuntimeConfig{}), folder: "/srv/" + name}
	unit := "count-" + name
	for _, h := range fleet.Hosts {
		on(t, h, "mkdir -p "+tb.folder+"\ncat >/etc/systemd/system/"+unit+".service <<E\n[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStartPre=/bin/sh -c 'echo ran >>"+tb.folder+"/handled'\nExecStart=sleep infinity\nE\nsystemctl daemon-reload")
	}
	host := func(of func(*fleettest.Host) string) string {
		var entries []string
		for _, h := range fleet.Hosts {
			entries = append(entries, h.Name+` = "`+of(h)+`"`)
		}
		return "{ " + strings.Join(entries, ", ") + " }[each.key]"
	}
	ssh := "ssh {\nhost = " + host(func(h *fleettest.Host) string { return h.Addr() }) +
		"\nhost_key = " + host(func(h *fleettest.Host) string { return h.HostKey() }) +
		"\nuser = \"deploy\"\nbecome = true\nprivate_key_file = \"" + fleet.KeyFile() + "\"\n# ssh\n}"
	tb.config = strings.NewReplacer("{ssh}", ssh, "{dir}", tb.folder, "{unit}", unit).Replace(handled) + tb.logins()
	tb.write(tb.config)
	return tb
}

// with writes the configuration with some words replaced.
func (tb *table) with(oldnew ...string) {
	tb.t.Helper()
	changed := strings.NewReplacer(oldnew...).Replace(tb.config)
	if changed == tb.config {
		tb.t.Fatalf("%q changes nothing in the configuration", oldnew)
	}
	tb.config = changed
	tb.write(tb.config)
}

// counts returns how often the handler and the watcher have run on a host.
func (tb *table) counts(h *fleettest.Host) string {
	tb.t.Helper()
	return strings.Join(strings.Fields(on(tb.t, h, "cd "+tb.folder+"; for f in handled watched; do wc -l <$f 2>/dev/null || echo 0; done")), "/")
}

func (tb *table) revision(h *fleettest.Host) string {
	return tb.attribute(`conn3x_file.web__config["`+h.Name+`"]`, "revision")
}

// expect applies and checks the result: whether the revision of each host changed, and how often
// the handler and the watcher have run in total.
func (tb *table) expect(what string, changed map[string]bool, counts map[string]string, args ...string) string {
	tb.t.Helper()
	before := make(map[string]string)
	for _, h := range tb.fleet.Hosts {
		before[h.Name] = tb.revision(h)
	}
	out := tb.apply(args...)
	for _, h := range tb.fleet.Hosts {
		if is := tb.revision(h) != before[h.Name]; is != changed[h.Name] {
			tb.t.Errorf("%s: revision on %s changed: %v, want %v\n%s", what, h.Name, is, changed[h.Name], out)
		}
		if got := tb.counts(h); got != counts[h.Name] {
			tb.t.Errorf("%s: handler/watcher on %s ran %s times, want %s\n%s", what, h.Name, got, counts[h.Name], out)
		}
	}
	return out
}

// TestRevisionTruthTable goes through the table of spec 000.
func TestRevisionTruthTable(t *testing.T) {
	t.Parallel()
	fleet := twoHosts.borrow(t)
	web1, web2 := fleet.Hosts[0], fleet.Hosts[1]
	tb := newTable(t, fleet, "table")
	none, both, only1 := map[string]bool{}, map[string]bool{"web1": true, "web2": true}, map[string]bool{"web1": true}
	counts := func(a, b string) map[string]string { return map[string]string{"web1": a, "web2": b} }

	if out := tb.plan(true); !strings.Contains(out, "revision         = (known after apply)") {
		t.Errorf("a new instance is planned with another revision than an unknown one:\n%s", out)
	}
	tb.apply()
	for _, h := range fleet.Hosts {
		if got := tb.counts(h); got != "1/1" {
			t.Errorf("new: handler/watcher on %s ran %s times, want 1/1", h.Name, got)
		}
	}
	tb.plan(false) // nothing

	// What changes nothing on the host.
	for _, change := range [][]string{
		{`on_remove = "forget"`, `on_remove = "delete"`},
		{"# ssh", "# ssh\nport = 22\ntimeout = \"20s\""},
		{`mode      = "0644"`, `mode      = "644"`},
	} {
		tb.with(change...)
		if out := tb.expect(change[1], none, counts("1/1", "1/1")); !strings.Contains(out, "2 changed") && !strings.Contains(out, "6 changed") {
			t.Errorf("%s was not recorded:\n%s", change[1], out)
		}
		tb.plan(false)
	}
	tb.with(`content   = "one\n"`, `content   = "two\n"`)
	tb.expect("content", both, counts("2/2", "2/2"))
	tb.plan(false)
	tb.with(`content   = "two\n"`, `content   = each.key == "web1" ? "three\n" : "two\n"`)
	tb.expect("content of one host", only1, counts("3/3", "2/2"))

	// Drift.
	edit := "echo edited >" + tb.folder + "/config"
	on(t, web1, edit)
	tb.plan(false, "-refresh=false")
	if out := tb.plan(true); !strings.Contains(out, "edited") {
		t.Errorf("the plan does not show what was edited by hand:\n%s", out)
	}
	tb.expect("a hand edit", only1, counts("4/4", "2/2"))
	on(t, web1, edit)
	tb.apply("-refresh-only")
	if out := tb.plan(true, "-refresh=false"); !strings.Contains(out, "edited") {
		t.Errorf("an edit that was refreshed before is not planned:\n%s", out)
	}
	tb.expect("a hand edit that was stored first", only1, counts("5/5", "2/2"))
	on(t, web1, "chmod 600 "+tb.folder+"/config")
	tb.expect("a mode changed by hand", only1, counts("6/6", "2/2"))
	on(t, web1, "rm "+tb.folder+"/config")
	tb.expect("a file that is gone", only1, counts("7/7", "2/2"))

	// Null after an import, or by hand.
	tb.editState(func(text string) string {
		return strings.Replace(text, `"revision": "`+tb.revision(web2)+`"`, `"revision": null`, 1)
	})
	on(t, web2, "rm -r /var/lib/tf-hosts/receipts") // otherwise the revision would come from there
	tb.expect("a null revision", map[string]bool{"web2": true}, counts("7/7", "3/3"))

	// Unknown content that turns out to be the same.
	tb.with(`? "three\n"`, `? "three\n${substr(terraform_data.v.id, 0, 0)}"`)
	tb.plan(false)
	tb.expect("an unknown content that comes out equal", none, counts("8/7", "3/3"), "-var=v=2")

	// A host that does not answer.
	on(t, web1, edit)
	on(t, web2, "echo edited >"+tb.folder+"/config")
	tb.renew()
	cut(t, web2)
	out := tb.plan(true)
	if n := strings.Count(out, "Warning: host "+web2.Addr()+" "); n != 1 {
		t.Errorf("%d warnings about the dead host, want 1:\n%s", n, out)
	}
	if !strings.Contains(out, `web__config["web1"] will be updated`) || strings.Contains(out, `["web2"] will be`) || strings.Contains(out, `["web2"] must be`) {
		t.Errorf("with web2 dead, only the edit on web1 should be planned:\n%s", out)
	}
	tb.with(`on_remove = "delete"`, `on_remove = "forget"`)
	tb.apply("-refresh=false", "-target=conn3x_file.web__config[\"web2\"]") // works without the host
	if err := web2.Restore(t.Context()); err != nil {
		t.Fatal(err)
	}
	tb.renew()
	tb.expect("the edits of both, later", both, counts("9/8", "4/4"))
}

// gate returns a validate command that waits for the test, right before the file is changed.
func (tb *table) gate() string {
	return "touch " + tb.folder + "/gate; while [ -e " + tb.folder + "/gate ]; do sleep 0.05; done; : %s"
}

// awaitOn waits until a script succeeds on a host.
func awaitOn(t *testing.T, h *fleettest.Host, script string) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for {
		if _, err := h.Shell(t.Context(), script); err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("waiting for %q on %s", script, h.Name)
		}
		time.Sleep(100 * time.Millisecond) // each attempt starts three processes
	}
}

// TestSlowKilledBetweenWriteAndState: tofu is killed after the file was written, and before the state
// was. Because of the receipt on the host, the handlers still run.
func TestSlowKilledBetweenWriteAndState(t *testing.T) {
	t.Parallel()
	fleet := oneHost.borrow(t)
	web1 := fleet.Hosts[0]
	tb := newTable(t, fleet, "killed")
	tb.with(`hosts = { web1 = "web1", web2 = "web2" }`, `hosts = { web1 = "web1" }`)
	tb.apply()
	tb.with(`content   = "one\n"`, `content   = "two\n"`, "# more", `validate = "`+tb.gate()+`"`)
	cmd := tb.command("apply", "-auto-approve", "-no-color")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	awaitOn(t, web1, "test -e "+tb.folder+"/gate")
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err == nil {
		t.Fatal("tofu ended well")
	}
	on(t, web1, "rm "+tb.folder+"/gate")
	awaitOn(t, web1, "grep -q two "+tb.folder+"/config")
	if text, err := os.ReadFile(filepath.Join(tb.dir, "terraform.tfstate")); err != nil || strings.Contains(string(text), "two") {
		t.Fatalf("the state contains the new content (%v)", err)
	}
	if got := tb.counts(web1); got != "1/1" {
		t.Fatalf("handler/watcher ran %s times before, want 1/1", got)
	}
	if out := tb.plan(true); strings.Contains(out, "conn3x_file.web__config[\"web1\"] will be") {
		// The inert validate may be recorded; the content must not be written again.
		if strings.Contains(out, "~ content ") {
			t.Errorf("the written file is planned again:\n%s", out)
		}
	}
	tb.apply()
	if got := tb.counts(web1); got != "2/2" {
		t.Errorf("handler/watcher ran %s times, want 2/2", got)
	}
	tb.plan(false)
}

// TestSlowFailedUpdateKeepsAFreshRevision: the connection is lost right after the change. The next
// apply finds the file as wanted, but its watchers still run.
func TestSlowFailedUpdateKeepsAFreshRevision(t *testing.T) {
	t.Parallel()
	fleet := newFleet(t, "web1")
	web1 := fleet.Hosts[0]
	tb := newTable(t, fleet, "failed")
	tb.with(`hosts = { web1 = "web1", web2 = "web2" }`, `hosts = { web1 = "web1" }`)
	tb.apply()
	was := tb.revision(web1)
	tb.with(`content   = "one\n"`, `content   = "two\n"`, "# more", `validate = "`+tb.gate()+`"`)
	done := make(chan result)
	go func() { done <- tb.tofu("apply", "-auto-approve", "-no-color") }()
	awaitOn(t, web1, "test -e "+tb.folder+"/gate")
	cut(t, web1)
	// Kill sshd first, because its answer would otherwise wait in the kernel until the link is
	// back.
	on(t, web1, "pkill -9 -f '^sshd-session|^sshd:'; true")
	on(t, web1, "rm "+tb.folder+"/gate")
	awaitOn(t, web1, "grep -q two "+tb.folder+"/config")
	if err := web1.Restore(t.Context()); err != nil {
		t.Fatal(err)
	}
	if r := <-done; r.code != 1 || !strings.Contains(r.out, "conn3x_file") {
		t.Fatalf("apply: exit %d:\n%s", r.code, r.out)
	}
	if now := tb.revision(web1); now == was || now == "null" {
		t.Errorf("revision %q after the failure, %q before: want a fresh one", now, was)
	}
	if got := tb.counts(web1); got != "1/1" {
		t.Errorf("handler/watcher ran %s times after a failure, want 1/1", got)
	}
	tb.apply()
	if got := tb.counts(web1); got != "2/2" {
		t.Errorf("handler/watcher ran %s times, want 2/2", got)
	}
	tb.plan(false)
}

// TestSlowNoChangeWithoutAReceipt: the receipt of a change cannot be written, because its disk is full. If the change were
// made, nothing would record that the handler has to run.
func TestSlowNoChangeWithoutAReceipt(t *testing.T) {
	t.Parallel()
	fleet := oneHost.borrow(t)
	web1 := fleet.Hosts[0]
	tb := newTable(t, fleet, "full")
	tb.with(`hosts = { web1 = "web1", web2 = "web2" }`, `hosts = { web1 = "web1" }`)
	on(t, web1, "mkdir -p /var/lib/tf-hosts && mount -t tmpfs -o size=64k,mode=755 none /var/lib/tf-hosts")
	defer on(t, web1, "umount -l /var/lib/tf-hosts")
	tb.apply()
	on(t, web1, "if cat /dev/zero >/var/lib/tf-hosts/fill; then exit 1; fi")
	tb.with(`content   = "one\n"`, `content   = "two\n"`)
	if r := tb.tofu("apply", "-auto-approve", "-no-color"); r.code != 1 || !strings.Contains(r.out, "is the disk full?") {
		t.Errorf("apply: exit %d, want an error about the full disk:\n%s", r.code, r.out)
	}
	if got := on(t, web1, "cat "+tb.folder+"/config") + tb.counts(web1); got != "one\n1/1" {
		t.Errorf("file, and how often handler/watcher ran: %q, want no change", got)
	}
	on(t, web1, "rm /var/lib/tf-hosts/fill")
	tb.apply()
	if got := on(t, web1, "cat "+tb.folder+"/config") + tb.counts(web1); got != "two\n2/2" {
		t.Errorf("with free space: %q, want the change and its handler", got)
	}
	tb.plan(false)
}

// TestSlowTwoStepsWithOneTarget: two circuits may need the same group or package. Steps that watch one
// of these steps must not run because of the other one.
func TestSlowTwoStepsWithOneTarget(t *testing.T) {
	t.Parallel()
	d := newDeployer(t, oneHost.borrow(t), RuntimeConfig{})
	const config = `
resource "conn3x_group" "a" {
  name = "both"
  {ssh:web1}
}
resource "conn3x_group" "b" {
  name       = "both"
  depends_on = [conn3x_group.a]
  {ssh:web1}
}
resource "conn3x_command" "watch" {
  command  = "echo ran >>/srv/watched"
  triggers = [conn3x_group.a.revision, conn3x_group.b.revision]
  {ssh:web1}
}
`
	d.write(config)
	d.apply()
	d.plan(false)
	on(t, d.fleet.Host("web1"), "groupdel both")
	d.apply()
	d.plan(false)
	if got := on(t, d.fleet.Host("web1"), "wc -l </srv/watched"); got != "2\n" {
		t.Errorf("the command ran %s times, want 2", got)
	}
}
