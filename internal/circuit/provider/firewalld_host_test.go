package provider

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// withFirewalld boots a host on which firewalld runs.
func withFirewalld(t *testing.T) (*deployer, *fleettest.Host) {
	t.Helper()
	fleet := fleettest.New(t, fleetConfig(fleettest.Firewalls, "web1"))
	h := fleet.Hosts[0]
	on(t, h, "systemctl start firewalld")
	return newDeployer(t, fleet, RuntimeConfig{}), h
}

// TestFirewalls adds only one entry to each firewall, because each call of their programs keeps a core busy for half a second.
func TestFirewalls(t *testing.T) {
	t.Parallel()
	d, h := withFirewalld(t)
	d.write(`
resource "conn3x_firewalld" "port" {
  port = "8080/tcp"
  {ssh:web1}
}
resource "conn3x_ufw_rule" "ssh" {
  action     = "allow"
  port       = "22/tcp"
  enable     = true
  depends_on = [conn3x_firewalld.port]
  {ssh:web1}
}
`)
	d.apply()
	d.plan(false)
	on(t, h, "firewall-cmd --query-port=8080/tcp; grep 8080 /etc/firewalld/zones/public.xml; iptables -S ufw-user-input | grep 'dport 22 '")
}

// TestSlowFirewalld sets every argument of a firewalld entry, imports an entry, and removes both.
func TestSlowFirewalld(t *testing.T) {
	t.Parallel()
	d, h := withFirewalld(t)
	d.write(`
resource "conn3x_firewalld" "port" {
  port      = "8080/tcp"
  zone      = "public"
  on_remove = "forget"
  {ssh:web1}
}
resource "conn3x_firewalld" "rule" {
  rich_rule = "rule family=\"ipv4\" source address=\"192.0.2.0/24\" accept"
  {ssh:web1}
}
resource "conn3x_firewalld" "service" {
  service = "https"
  {ssh:web1}
}
`)
	d.apply()
	d.plan(false)
	d.must(0, "state", "rm", "conn3x_firewalld.service")
	d.must(0, "import", "conn3x_firewalld.service", "deploy@"+h.Addr()+":firewalld:service https")
	d.plan(false)
	on(t, h, "firewall-cmd --reload")
	d.plan(false)
	d.write(d.logins())
	d.apply()
	if got := strings.Fields(on(t, h, "firewall-cmd --list-ports; firewall-cmd --list-rich-rules; firewall-cmd --list-services | grep https || :")); len(got) != 1 || got[0] != "8080/tcp" {
		t.Errorf("left: %v", got)
	}
}
