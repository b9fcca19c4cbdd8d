package provider

import (
	"fmt"
	"strings"
	"testing"
)

// Every command logs in once on each host, and a plan reads all steps of a host in one round trip. A new step takes
// two: it is read, and then changed and read again.
func TestSlowOneAuthenticationForEachHost(t *testing.T) {
	t.Parallel()
	const steps = 12 // more than OpenTofu runs at once
	fleet := twoHosts.borrow(t)
	d := newDeployer(t, fleet, RuntimeConfig{})
	var config, hosts strings.Builder
	for _, h := range fleet.Hosts {
		fmt.Fprintf(&hosts, "%s = { address = %q, key = %q }\n", h.Name, h.Addr(), h.HostKey())
	}
	fmt.Fprintf(&config, "locals {\nhosts = {\n%s}\n}\n", hosts.String())
	for i := range steps { // a chain, as a circuit is compiled to
		after := ""
		if i > 0 {
			fmt.Fprintf(&config, "locals {\nafter_%d = length(conn3x_file.web__s%[1]d)\n}\n", i-1)
			after = fmt.Sprintf("depends_on = [local.after_%d]", i-1)
		}
		fmt.Fprintf(&config, `resource "conn3x_file" "web__s%d" {
  for_each       = local.hosts
  path           = "/srv/counts/s%[1]d"
  content        = "%[1]d on ${each.key}\n"
  directory_mode = "0755"
  %s
  ssh {
    host             = each.value.address
    host_key         = each.value.key
    user             = "deploy"
    become           = true
    private_key_file = %q
  }
}
`, i, after, fleet.KeyFile())
	}
	// The ssh blocks above are only known after the refresh.
	config.WriteString(d.logins())
	d.write(config.String())
	d.costs(steps+1, "apply", "-auto-approve") // the guard asks what the login depends on
	d.costs(1, "plan", "-detailed-exitcode")
	d.costs(1, "apply", "-auto-approve")

	// The hosts are connected to while the configuration is checked.
	d.renew()
	d.expectState()
	before := d.accepted()
	d.must(0, "validate")
	d.hosts.Conns.dials.Wait()
	d.loggedInOnce(before)
}
