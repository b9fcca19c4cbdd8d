package provider

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The file is confirmed before its handler runs, and must still be undone.
func TestSlowPlainTofuRollsBack(t *testing.T) {
	t.Parallel()
	fleet := newFleet(t, "web1")
	d := newDeployer(t, fleet, RuntimeConfig{})
	d.write(`
resource "conn3x_file" "sshd" {
  path    = "/etc/ssh/sshd_config.d/00-test.conf"
  content = "AllowUsers ops\n"
  {ssh:web1}
}
resource "conn3x_service_action" "reload" {
  name     = "ssh"
  action   = "reload"
  triggers = [conn3x_file.sshd.revision]
  {ssh:web1}
}
`)
	if out := d.must(1, "apply", "-auto-approve"); !strings.Contains(out, string(tfhosts.RolledBack)) {
		t.Errorf("the apply has no verdict:\n%s", out)
	}
	d.renew()
	if out := d.plan(true); !strings.Contains(out, "2 to add") {
		t.Errorf("after the rollback:\n%s", out)
	}
}
