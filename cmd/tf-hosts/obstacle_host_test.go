package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// obstacleFunctions are for a script that runs once before sshd starts. It ends only after a client has met its obstacle.
const obstacleFunctions = `rm /etc/obstacle.armed 2>/dev/null || exit 0
resets() { awk '/^Tcp: [0-9]/ { print $15 }' /proc/net/snmp; }
# other_sshd runs an sshd with options until a client has given up.
other_sshd() {
	/usr/sbin/sshd -D -E /run/obstacle.log "$@" &
	until grep -qs preauth /run/obstacle.log; do sleep 0.1; done
	kill $! && wait
}
`

// obstacles are what a host that starts can put in the way of a login.
var obstacles = map[string]string{
	"sshd starts late": `first=$(resets); until [ "$(resets)" -ge $((first + 2)) ]; do sleep 0.1; done`,
	"a late login key": `other_sshd -o AuthorizedKeysFile=none`,
	"an initrd with another key": `ssh-keygen -q -t ed25519 -N '' -f /run/initrd_key
other_sshd -f /dev/null -h /run/initrd_key`,
	// A client that already pauses for long would never reach the limit, so the script adds connections to its account.
	"a rate limit": `ufw limit 22/tcp && ufw --force enable
until iptables -L ufw-user-limit -nvx | grep -Eq '^ *[1-9].* REJECT'; do
	echo "+$deployer" >/proc/net/xt_recent/DEFAULT || exit
	sleep 0.5
done`,
}

// obstacleRig has the host h, and an obstacle for the next start of its sshd.
type obstacleRig struct{ *circuitRig }

func (r obstacleRig) arm() { r.on("h", "touch /etc/obstacle.armed") }

// asNewMachine makes the host look like a machine that the apply creates, and that is still starting.
func (r obstacleRig) asNewMachine() {
	r.circuit("machine.tf", fmt.Sprintf(`resource "terraform_data" "machine" { input = { host = "{h}", host_key = %q } }
`, r.hosts["h"].HostKey()))
	r.on("h", "systemctl stop ssh; touch /etc/obstacle.armed; systemctl start --no-block ssh")
}

func (r obstacleRig) withStep(host, step string) {
	r.circuit("c.circuit.hcl", `circuit "c" {
  hosts = { h = `+host+` }
  ssh {
    user             = "root"
    private_key_file = "{key}"
  }
  step "s" {
    `+step+`
  }
}
`)
}

func (r obstacleRig) withNode() {
	r.circuit("empty.tf", "")
	r.onHost("h", r.hosts["h"])
	r.system("h", fleettest.ClosureSpec{})
}

// waiters are the users of remote.Redial. Each returns the arguments of the run that meets the obstacle.
var waiters = map[string]func(r obstacleRig) []string{
	"a new node": func(r obstacleRig) []string {
		r.asNewMachine()
		r.circuit("output.tf", `output "machines" {
  value = { h = merge(terraform_data.machine.output, { id = terraform_data.machine.id }) }
}
`)
		r.more["machines"], r.nodes["h"] = "machines.json", map[string]any{"key_file": r.fleet.KeyFile()}
		r.system("h", fleettest.ClosureSpec{})
		return []string{"apply"}
	},
	"a new host of a circuit": func(r obstacleRig) []string {
		r.asNewMachine()
		r.withStep("{ address = terraform_data.machine.output.host, host_key = terraform_data.machine.output.host_key }", `command { command = "true" }`)
		return []string{"apply"}
	},
	"the reboot of a node": func(r obstacleRig) []string {
		r.withNode()
		r.arm()
		return []string{"apply", "--reboot", "--allow=unguarded-reboot"}
	},
	"a reboot step": func(r obstacleRig) []string {
		r.withStep(`{ address = "{h}" }`, "reboot {}")
		r.arm()
		return []string{"apply"}
	},
	"an installation": func(r obstacleRig) []string {
		r.withNode()
		r.nodes["h"]["install"] = map[string]any{"command": fleettest.InstallCommand(filepath.Join(r.dir, "phases"))}
		if err := r.hosts["h"].RemoveNixOS(r.t.Context()); err != nil {
			r.t.Fatal(err)
		}
		r.arm()
		return []string{"apply", "--install", "h"}
	},
}

func TestSlowEveryoneWaitsOutEachObstacle(t *testing.T) {
	t.Parallel()
	for i, obstacle := range tfhosts.SortedNames(obstacles) {
		t.Run(obstacle, func(t *testing.T) {
			t.Parallel()
			var cells sync.WaitGroup // they mostly wait, so they share one of the tests that run at once
			for j, waiter := range tfhosts.SortedNames(waiters) {
				if !rotation.IsDue(i + j) {
					continue
				}
				cells.Go(func() {
					t.Run(waiter, func(t *testing.T) {
						r := newObstacleRig(t, obstacles[obstacle])
						r.want(0, waiters[waiter](r)...)
						r.on("h", "test -e /run/obstacle.met")
					})
				})
			}
			cells.Wait()
		})
	}
}

func newObstacleRig(t *testing.T, script string) obstacleRig {
	cfg := fleettest.HostConfig{Name: "h"}
	if strings.Contains(script, "ufw") {
		cfg.Image, cfg.NetAdmin = fleettest.Firewalls, true
	}
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{cfg}})
	r := obstacleRig{&circuitRig{rig: newRig(t, fleet), hosts: map[string]*fleettest.Host{"h": fleet.Hosts[0]}}}
	r.knowHosts()
	r.more = map[string]any{"circuits": []string{"circuits"}}
	r.on("h", `cat >/etc/obstacle <<'END'
deployer=`+fleet.Gateway()+"\n"+obstacleFunctions+script+`
touch /run/obstacle.met
END
mkdir -p /etc/systemd/system/ssh.service.d
printf '[Service]\nTimeoutStartSec=infinity\nExecStartPre=/bin/sh /etc/obstacle\n' >/etc/systemd/system/ssh.service.d/obstacle.conf
systemctl daemon-reload`)
	return r
}

// The cloud does not know the host key, as at Hetzner, and the login key arrives only after a login has failed.
func TestOneApplyCreatesAndConfiguresADebianMachine(t *testing.T) {
	t.Parallel()
	c := newCloudRig(t)
	c.machines["web"] = &cloudMachine{address: 11, image: "debian"}
	c.writeGraph()
	c.writeFile("infra/ssh_config", "User root\nIdentityFile "+c.fleet.KeyFile()+"\n")
	c.writeFile("infra/web.circuit.hcl", `circuit "web" {
  hosts = { web = { address = module.server["web"].host } }
  ssh {
    ssh_config_file = "ssh_config"
  }
  step "hello" {
    file {
      path    = "/srv/hello"
      content = "hello"
    }
  }
}
`)
	c.cloud.OnCreate = func(name string) {
		c.shell(name, `mv /root/.ssh /root/later
systemd-run --quiet sh -c 'until journalctl -u ssh | grep -q preauth; do sleep 0.2; done; mv /root/later /root/.ssh'`)
	}
	c.want(0, "apply")
	c.wantInFile("web")
	if got := c.shell("web", "cat /srv/hello"); got != "hello" {
		t.Errorf("the machine has %q", got)
	}
	c.want(0, "plan", "-detailed-exitcode")
}
