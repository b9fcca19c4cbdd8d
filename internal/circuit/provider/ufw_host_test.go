package provider

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// TestSlowUFWRules creates, converges, edits, imports and removes firewall rules with a real tofu.
func TestSlowUFWRules(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleetConfig(fleettest.Firewalls, "web1"))
	h := fleet.Hosts[0]
	d := newDeployer(t, fleet, RuntimeConfig{})
	const rules = `
resource "conn3x_ufw_rule" "every" {
  action    = "allow"
  direction = "in"
  from      = "10.0.0.7/8"
  from_port = "2000:3000,80"
  to        = "any"
  port      = "443,80/tcp"
  interface = "eth0"
  route     = false
  log       = "log"
  comment   = "every field"
  prepend   = true
  on_remove = "delete"
  {ssh:web1}
}
resource "conn3x_ufw_rule" "ssh" {
  action    = "limit"
  port      = "22/tcp"
  enable    = true
  on_remove = "forget"
  {ssh:web1}
}
`
	tuples := func() string {
		return strings.TrimSpace(on(t, h, "grep -h tuple /etc/ufw/user.rules /etc/ufw/user6.rules | sed 's/### tuple ### //' || :"))
	}
	d.write(rules)
	d.apply()
	d.plan(false)
	const every, ssh = "allow_log tcp 80,443 0.0.0.0/0 80,2000:3000 10.0.0.0/8 in_eth0 comment=6576657279206669656c64", "limit tcp 22 0.0.0.0/0 any 0.0.0.0/0 in\nlimit tcp 22 ::/0 any ::/0 in"
	if got := tuples(); got != every+"\n"+ssh {
		t.Errorf("the rules are\n%s", got)
	}
	if got, want := d.attribute("conn3x_ufw_rule.ssh", "id"), h.Addr()+":ufw:limit in proto tcp from any to any port 22"; got != want {
		t.Errorf("id = %v, want %s", got, want)
	}
	// The same rule in another form is the same instance.
	d.write(strings.NewReplacer("10.0.0.7/8", "10.0.0.0/8", "443,80/tcp", "80,443/tcp").Replace(rules))
	if out := d.apply(); !strings.Contains(out, "0 destroyed") {
		t.Errorf("another form of the same rule:\n%s", out)
	}
	d.plan(false)
	// The plan notices rules that were removed by hand, completely or only for IPv6, and a firewall
	// that was turned off.
	on(t, h, "sed -i '/ 22 /d' /etc/ufw/user6.rules; ufw --force delete allow in on eth0 log proto tcp from 10.0.0.0/8 port 80,2000:3000 to any port 80,443")
	if out := d.plan(true); !strings.Contains(out, "2 to add") {
		t.Errorf("after two removals:\n%s", out)
	}
	d.apply()
	on(t, h, "ufw disable")
	if out := d.plan(true); !strings.Contains(out, "0 to add, 1 to change, 0 to destroy") {
		t.Errorf("after it was turned off:\n%s", out)
	}
	d.apply()
	d.plan(false)
	on(t, h, "ufw status | grep -qx 'Status: active'")
	// Import a rule that exists already.
	d.must(0, "state", "rm", "conn3x_ufw_rule.ssh")
	d.must(0, "import", "conn3x_ufw_rule.ssh", "deploy@"+h.Addr()+":ufw:limit in proto tcp from any to any port 22")
	if out := d.apply(); !strings.Contains(out, "0 added") || !strings.Contains(out, "0 destroyed") {
		t.Errorf("after the import:\n%s", out)
	}
	d.plan(false)
	// With on_remove = "delete" a rule is removed, and with "forget" it stays.
	d.write(d.logins())
	d.apply()
	if got := tuples(); got != ssh {
		t.Errorf("left are\n%s", got)
	}
}
