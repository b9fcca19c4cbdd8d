package provider

import (
	"fmt"
	"strings"
	"testing"
)

func TestSlowReplacedMachineGetsAllSteps(t *testing.T) {
	t.Parallel()
	replaceMachine(t, []replacement{
		{name: "a key from the apply", late: true, change: newKey + wipe, want: allSteps},
		{name: "a key by hand", change: newKey + wipe, want: allSteps},
		{name: "a rotation in the apply", late: true, change: newKey},
	})
}

func TestSlowReplacedMachines(t *testing.T) {
	t.Parallel()
	replaceMachine(t, []replacement{
		{name: "a rotation by hand", change: newKey},
		{name: "a rotation in a saved plan", late: true, saved: true, change: newKey},
		{name: "a saved plan", late: true, saved: true, change: newKey + wipe, want: allSteps},
		{name: "a second try", late: true, fails: true, change: newKey + wipe, want: allSteps},
		{name: "the old key", change: newID + wipe, want: allSteps},
		{name: "the old key from the apply", late: true, change: newID + wipe, want: allSteps},
		{name: "lost receipts", change: "rm -r /var/lib/tf-hosts; "},
	})
}

const (
	newKey   = `rm "$key"*; ssh-keygen -q -t ed25519 -N '' -f "$key"; `
	newID    = "umount /etc/machine-id || :; systemd-id128 new >/etc/machine-id; "
	wipe     = "rm -r /var/lib/tf-hosts /srv/file; "
	allSteps = "command action handler "
)

type replacement struct {
	name   string
	change string // a script for the host
	late   bool   // the plan does not know the host key
	saved  bool   // another process applies the plan
	fails  bool   // the command fails in the first apply
	want   string // what has to run
}

const replacedSteps = `
resource "terraform_data" "machine" { input = { key = %q, name = %q } }
resource "conn3x_file" "a" {
  path    = "/srv/file"
  content = "file"
  %[3]s
}
resource "conn3x_command" "a" {
  command  = "test ! -e /srv/fail && echo command >>/srv/ran"
  triggers = conn3x_file.a.path
  %[3]s
}
resource "conn3x_service_action" "action" {
  name       = "note@action"
  settle     = "0s"
  depends_on = [conn3x_command.a]
  %[3]s
}
resource "conn3x_service_action" "handler" {
  name       = "note@handler"
  settle     = "0s"
  triggers   = [conn3x_file.a.revision]
  depends_on = [conn3x_service_action.action]
  %[3]s
}
`

func replaceMachine(t *testing.T, rows []replacement) {
	fleet := newFleet(t, "a")
	h := fleet.Hosts[0]
	on(t, h, `printf '[Unit]\nStartLimitIntervalSec=0\n[Service]\nType=oneshot\nExecStart=sh -c "echo %%i >>/srv/ran"\n' >/etc/systemd/system/note@.service`)
	d := newDeployer(t, fleet, RuntimeConfig{})
	for _, row := range append([]replacement{{name: "the first apply", want: allSteps}}, rows...) {
		key := on(t, h, "key=/etc/ssh/ssh_host_ed25519_key; : >/srv/ran; "+row.change+`systemctl reset-failed; systemctl restart ssh; ssh-keygen -yf "$key"`)
		pin := fmt.Sprintf("%q", key)
		if row.late {
			pin = "terraform_data.machine.output.key"
		}
		d.write(fmt.Sprintf(replacedSteps, key, row.name, strings.Replace(d.ssh(h), fmt.Sprintf("%q", h.HostKey()), pin, 1)))
		d.renew()
		if row.fails {
			on(t, h, "touch /srv/fail")
			d.must(1, "apply", "-auto-approve")
			on(t, h, "rm /srv/fail")
			d.renew()
		}
		if row.saved {
			d.plan(true, "-out=plan")
			d.renew()
			d.apply("plan")
		} else {
			d.apply()
		}
		if got := strings.Join(strings.Fields(on(t, h, "cat /srv/ran /srv/file")), " "); got != row.want+"file" {
			t.Fatalf("%s: the host has %q, want %q", row.name, got, row.want+"file")
		}
	}
	d.plan(false)
}
