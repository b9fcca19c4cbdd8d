package provider

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// TestSlowStoredSteps has the tests of receipts, of removals and of steps that cannot be read. They share a host.
func TestSlowStoredSteps(t *testing.T) {
	t.Parallel()
	fleet := newFleet(t, "web1")
	for name, run := range map[string]func(*testing.T, *deployer, *fleettest.Host){
		"unreadable": unreadableStep, "refused": refusedLogin, "unverified": unverifiedRemovals, "without_root": loginWithoutRoot,
		"on_remove": forgedOnRemove, "lost": lostReceipts, "undone": undoneChange, "late_check": lateCheck,
		"closed_account": closedAccount, "other_port": refusedOnBothPorts, "earlier_step": changedByEarlierStep, "old_key": oldKeyWithoutReceipt,
	} {
		t.Run(name, func(t *testing.T) { run(t, newDeployer(t, fleet, RuntimeConfig{}), fleet.Hosts[0]) })
	}
}

// circuit writes steps, each as its type, a space and its arguments. As in a circuit, they run in order, and OpenTofu knows their
// host only after the refresh. The next command is another process.
func (d *deployer) circuit(all ...string) {
	d.t.Helper()
	h := d.fleet.Hosts[0]
	config, last := d.logins(), ""
	for i, step := range all {
		kind, args, _ := strings.Cut(step, " ")
		name := string(rune('a' + i))
		config += "resource conn3x_" + kind + " " + name + " {\nfor_each = { h = \"{addr:web1}\" }\ndepends_on = [" + last + "]\n" +
			strings.ReplaceAll(args, "; ", "\n") + "\n" + strings.Replace(d.ssh(h), `"`+h.Addr()+`"`, "each.value", 1) + "\n}\n"
		last = "conn3x_" + kind + "." + name
	}
	d.write(config)
	d.renew()
	d.expectState()
}

// unreadableStep is never fine, but an earlier step can repair it.
func unreadableStep(t *testing.T, d *deployer, h *fleettest.Host) {
	const line, gone = `line path = "/srv/unread"; line = "a"; create = true`, `file path = "/srv/gone"; state = "absent"`
	d.circuit(`command command = "true"`, line, gone)
	d.apply()
	for _, damage := range []string{"mkdir /srv/gone", "rmdir /srv/gone; rm /srv/unread; mkdir /srv/unread"} {
		on(t, h, damage)
		d.plan(true, "-out=saved.plan")
		if n, report := d.stepErrors(); n != 1 {
			t.Errorf("%s: status reports %s", damage, report)
		}
		d.renew()
		d.must(1, "apply", "saved.plan")
	}
	d.circuit(`command command = "rmdir /srv/unread"`, line, gone)
	d.apply()
	on(t, h, "grep -x a /srv/unread")
	d.plan(false)
}

// refusedLogin fails a plan, unless the configured login works.
func refusedLogin(t *testing.T, d *deployer, h *fleettest.Host) {
	on(t, h, "useradd -m -p '*' old; cp -r ~deploy/.ssh ~old; chown -R old ~old; echo 'old ALL=NOPASSWD: ALL' >/etc/sudoers.d/old")
	as := func(user string) {
		d.write("resource conn3x_link a {\npath = \"/srv/refused\"\ntarget = \"a\"\n" + strings.Replace(d.ssh(h), `"deploy"`, `"`+user+`"`, 1) + "\n}\n")
		d.renew()
	}
	as("old")
	d.apply()
	for _, damage := range []string{"rm /etc/sudoers.d/old", "usermod -e 1 old; rm -r ~old/.ssh /srv/refused"} {
		on(t, h, damage)
		as("old")
		d.must(1, "plan", "-detailed-exitcode")
	}
	as("deploy")
	d.apply()
	on(t, h, "test -L /srv/refused")
}

// unverifiedRemovals stay in the state, and the next apply tries them again.
func unverifiedRemovals(t *testing.T, d *deployer, h *fleettest.Host) {
	on(t, h, `echo old >/srv/restored; printf '[Service]\nExecStart=sleep infinity\n' >/etc/systemd/system/stays.service`)
	all := []string{
		`file path = "/srv/stays"; content = "a"; on_remove = "delete"`,
		`file path = "/srv/restored"; content = "a"; on_remove = "restore"`,
		`line path = "/srv/stays-line"; line = "a"; create = true; on_remove = "delete"`,
		`sysctl name = "kernel.ostype"; value = "Linux"; on_remove = "delete"`,
		`service name = "stays"; state = "started"; settle = "0s"; on_remove = "delete"`,
		`group name = "stays"; on_remove = "delete"`,
	}
	d.circuit(all...)
	d.apply()
	d.forge(func(same []forgedResource) []forgedResource { return same }) // without dependencies, so that all are tried
	d.circuit()
	on(t, h, `cd /usr/local/sbin; for p in rm mv groupdel; do ln -s /bin/true $p; done
printf '#!/bin/sh\ncase $* in *stop*) exit ;; esac\nexec /bin/systemctl "$@"\n' | install /dev/stdin systemctl`)
	r := d.tofu("apply", "-auto-approve", "-no-color")
	on(t, h, "/bin/rm /usr/local/sbin/*")
	if left := len(d.attributes()); r.code != 1 || left != len(all) {
		t.Fatalf("exit %d, and %d steps are left:\n%s", r.code, left, r.out)
	}
	d.apply()
	on(t, h, "test ! -e /srv/stays && grep -x old /srv/restored && ! getent group stays && ! systemctl is-active stays")
}

// loginWithoutRoot removes its own steps, and nothing else.
func loginWithoutRoot(t *testing.T, d *deployer, h *fleettest.Host) {
	on(t, h, "printf a >~deploy/app.db; chown deploy ~deploy/app.db")
	d.write("resource conn3x_file a {\npath = \"/home/deploy/own\"\ncontent = \"a\"\non_remove = \"delete\"\n" + strings.Replace(d.ssh(h), "become = true", "", 1) + "\n}\n")
	d.apply()
	d.forge(func(all []forgedResource) []forgedResource {
		return append(all, all[0].with("b", false, map[string]any{"path": "/home/deploy/app.db"}))
	})
	d.apply("-destroy")
	on(t, h, "test -e ~deploy/app.db && test ! -e ~deploy/own")
}

// forgedOnRemove checks that only the configuration can allow a removal, and can take that back.
func forgedOnRemove(t *testing.T, d *deployer, h *fleettest.Host) {
	file := func(name, how string) string {
		return `file path = "/srv/how/` + name + `"; content = "a"; on_remove = "` + how + `"`
	}
	d.circuit(file("never", "forget"), file("later", "forget"), file("once", "delete"))
	d.apply()
	d.circuit(file("never", "forget"), file("later", "delete"), file("once", "forget"))
	d.apply()
	d.editState(func(text string) string { return strings.ReplaceAll(text, `"forget"`, `"delete"`) })
	d.apply("-destroy")
	if got := on(t, h, "ls /srv/how"); got != "never\nonce\n" || len(d.attributes()) != 0 {
		t.Errorf("the host has %q, and the state %v", got, d.attributes())
	}
}

// lostReceipts cause no change and hide no drift. Two steps with one target share a receipt.
func lostReceipts(t *testing.T, d *deployer, h *fleettest.Host) {
	all := []string{`file path = "/srv/lost"; content = "a"`, `file path = "/srv/lost"`, `command command = "echo >>/srv/lost-ran"`}
	d.circuit(all...)
	d.apply()
	d.costs(1, "plan", "-detailed-exitcode")
	on(t, h, "rm -r /var/lib/tf-hosts")
	d.circuit(all...)
	d.plan(false)
	if err := d.hosts.Verifier.Adopt(t.Context()); err != nil {
		t.Fatal(err)
	}
	d.costs(1, "plan", "-detailed-exitcode")
	on(t, h, "rm -r /var/lib/tf-hosts /srv/lost")
	d.circuit(all...)
	d.apply()
	if got := on(t, h, "cat /srv/lost /srv/lost-ran"); got != "a\n" {
		t.Errorf("the host has %q", got)
	}
}

// undoneChange puts back the old files and receipts, while the state has the new arguments.
func undoneChange(t *testing.T, d *deployer, h *fleettest.Host) {
	write := func(value string) {
		d.circuit(`file path = "/srv/undone/f"; content = "k=`+value+`"`, `line path = "/srv/undone/l"; regexp = "^k="; create = true; line = "k=`+value+`"`)
	}
	write("old")
	d.apply()
	on(t, h, "tar -cPf /srv/undone.tar /srv/undone /var/lib/tf-hosts")
	write("new")
	d.apply()
	on(t, h, "tar -xPf /srv/undone.tar")
	write("new")
	d.plan(true, "-out=saved.plan")
	d.renew()
	d.must(0, "apply", "saved.plan")
	on(t, h, "grep new /srv/undone/f && grep new /srv/undone/l")
}

// lateCheck is not known during the refresh, so the plan runs it.
func lateCheck(t *testing.T, d *deployer, h *fleettest.Host) {
	const step = `command command = "touch /srv/late"; unless = "test -e /srv/late"`
	d.circuit(step)
	d.apply()
	d.circuit(step)
	d.plan(false)
	on(t, h, "rm /srv/late")
	d.circuit(step)
	d.apply()
	on(t, h, "test -e /srv/late")
}

// linkAs writes a step that logs in as a user, with more settings for the ssh block.
func (d *deployer) linkAs(user, more string) {
	d.t.Helper()
	ssh := strings.NewReplacer(`"deploy"`, `"`+user+`"`, "become = true", more).Replace(d.ssh(d.fleet.Hosts[0]))
	d.write("resource conn3x_link a {\npath = \"/home/" + user + "/link\"\ntarget = \"a\"\n" + ssh + "\n}\n")
	d.renew()
}

// closedAccount fails a plan, although sshd accepts the key.
func closedAccount(t *testing.T, d *deployer, h *fleettest.Host) {
	on(t, h, "useradd -m -p '*' closed; cp -r ~deploy/.ssh ~closed; chown -R closed ~closed")
	d.linkAs("closed", "")
	d.apply()
	for _, damage := range []string{"chage -E 1", "chage -E -1 -d 0", "chage -d 1 -M -1 closed; usermod -s /bin/false"} {
		on(t, h, damage+" closed")
		d.renew()
		if r := d.tofu("plan", "-no-color"); r.code != 1 {
			t.Errorf("%s: exit %d:\n%s", damage, r.code, r.out)
		}
	}
}

// refusedOnBothPorts fails the plan that changes the port.
func refusedOnBothPorts(t *testing.T, d *deployer, h *fleettest.Host) {
	on(t, h, "useradd -m -p '*' moved; cp -r ~deploy/.ssh ~moved; chown -R moved ~moved")
	d.linkAs("moved", "")
	d.apply()
	on(t, h, `printf 'Port 22\nPort 2222\nMatch LocalPort 22\nDenyUsers moved\n' >>/etc/ssh/sshd_config; systemctl restart ssh`)
	d.linkAs("moved", "port = 2222")
	d.must(0, "plan")
	on(t, h, "rm -r ~moved/.ssh")
	d.renew()
	d.must(1, "plan")
}

// changedByEarlierStep is not an edit that the plan has missed: an installer resets a file that a later step manages.
func changedByEarlierStep(t *testing.T, d *deployer, h *fleettest.Host) {
	for _, version := range []string{"1", "2"} {
		d.circuit(`command command = "install -m 644 /dev/null /srv/app.conf # `+version+`"`, `file path = "/srv/app.conf"; mode = "600"; content = "`+version+`"`)
		d.apply()
	}
	on(t, h, "grep -x 2 /srv/app.conf")
}

// oldKeyWithoutReceipt stays when its step gets a new key, so the apply has to name it.
func oldKeyWithoutReceipt(t *testing.T, d *deployer, h *fleettest.Host) {
	keys := strings.Split(on(t, h, "useradd -m rotated; for k in a b; do ssh-keygen -q -t ed25519 -N '' -C '' -f ~rotated/$k; cut -d' ' -f1,2 ~rotated/$k.pub; done"), "\n")
	d.circuit(`authorized_key user = "rotated"; key = "` + keys[0] + `"`)
	d.apply()
	on(t, h, "rm -r /var/lib/tf-hosts/receipts")
	d.circuit(`authorized_key user = "rotated"; key = "` + keys[1] + `"`)
	d.plan(true, "-out=saved.plan")
	said := d.must(0, "apply", "-no-color", "saved.plan")
	if _, warning, _ := strings.Cut(said, "Warning"); !strings.Contains(warning, strings.Fields(keys[0])[1]) {
		t.Errorf("no warning names the old key:\n%s", said)
	}
}
