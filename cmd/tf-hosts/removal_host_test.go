package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/statekey"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// removable has steps that are deleted with their host, and two that must run only once.
const removable = `circuit "web" {
  hosts = { HOSTS }
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
    timeout          = "3s"
  }
  step "config" {
    notify = ["reload"]
    file {
      path      = "/srv/config"
      content   = "one\n"
      on_remove = "delete"
    }
  }
  step "job" {
    timer {
      name        = "job"
      on_calendar = "yearly"
      command     = "true"
    }
  }
  step "once" {
    command {
      command  = "echo x >>/srv/ran; echo output"
      triggers = { config = conn3x_file.web__config[each.key].revision }
    }
  }
  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
}
`

func (r *circuitRig) removableOn(hosts string) {
	r.t.Helper()
	r.circuit("web.circuit.hcl", strings.Replace(removable, "HOSTS", hosts, 1))
}

// freshRunner continues with a new home and state directory. Its known_hosts has only these hosts.
func (r *circuitRig) freshRunner(known ...string) (home string) {
	r.t.Helper()
	home = r.t.TempDir()
	var lines strings.Builder
	for _, name := range known {
		fmt.Fprintln(&lines, r.hosts[name].Addr(), r.hosts[name].HostKey())
	}
	r.environ = append(r.environ, "HOME="+home, "BOOTSTRAP_STATE_DIR="+filepath.Join(home, "work"))
	r.addSSHFile(home, "known_hosts", lines.String())
	return home
}

func (r *circuitRig) addSSHFile(home, name, text string) {
	r.t.Helper()
	if err := os.MkdirAll(filepath.Join(home, ".ssh"), 0o700); err != nil {
		r.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(home, ".ssh", name), []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
}

func (r *circuitRig) wantSteps(host string, want bool) {
	r.t.Helper()
	if got := r.on(host, "ls /srv/config /etc/systemd/system/job.timer 2>/dev/null || :"); len(strings.Fields(got)) != map[bool]int{true: 2}[want] {
		r.t.Errorf("%s has %q, want the file and the timer: %v", host, got, want)
	}
}

func (r *circuitRig) stateHas(text string) bool { return strings.Contains(r.backendState().Raw, text) }

func TestSlowHostsComeAndGo(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	old := fmt.Sprintf(`{ address = "::ffff:{web1}", port = 2222, host_key = %q }`, r.hosts["web1"].HostKey())
	r.removableOn(`web1 = ` + old + `, web2 = "{web2}"`)
	r.want(0, "apply")
	revision := r.attribute("conn3x_file.web__config", "web1", "revision")

	// One machine gets a new address, and the old one is dead. The other machine is removed.
	inode := r.on("web1", "sed -i '/^Port 2222/d' /etc/ssh/sshd_config /etc/ssh/sshd_config.d/* 2>/dev/null; systemctl restart ssh; stat -c %i.%z /srv/config /etc/systemd/system/job.timer")
	r.freshRunner("web1")
	r.removableOn(`web1 = "{web1}"`)
	r.want(0, "apply")
	r.wantSteps("web2", false)
	r.wantRan("a new address", map[string]string{"web1": "1/1"})
	if got := r.on("web1", "stat -c %i.%z /srv/config /etc/systemd/system/job.timer; cat /srv/ran"); got != inode+"x\n" {
		t.Errorf("the files and the runs of the command are %q, want %q and one run", got, inode)
	}
	if r.attribute("conn3x_file.web__config", "web1", "revision") == revision || r.attribute("conn3x_command.web__once", "web1", "stdout") != `"output\n"` {
		t.Errorf("want a new revision, and the old output:\n%s", r.backendState().Raw)
	}
	r.converged()

	// Without the last circuit, only OpenSSH's keys are left.
	home := r.freshRunner()
	r.circuit("web.circuit.hcl", "")
	if res := r.want(tfhosts.ExitFailed, "plan"); strings.Count(res.stderr, "tf-hosts forget "+r.hosts["web1"].Addr()) != 1 {
		t.Errorf("want one error with the way out:\n%s", res.stderr)
	}
	r.addSSHFile(home, "id_ed25519", readFile(t, r.fleet.KeyFile()))
	r.more = map[string]any{"nodes": nil}
	r.want(0, "apply")
	r.wantSteps("web1", false)
	if r.stateHas("conn3x_") {
		t.Errorf("the state still has steps:\n%s", r.backendState().Raw)
	}
}

func TestSlowHostsLeave(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	r.addSSHFile(r.dir, "id_ed25519", readFile(t, r.fleet.KeyFile()))
	r.removableOn(`a = "{web1}"`)
	r.want(0, "apply")

	// A machine that was installed again has the old host key, but nothing else.
	r.on("web1", "rm -r /var/lib/tf-hosts /srv/ran")
	r.removableOn(fmt.Sprintf(`a = { address = "::ffff:{web1}", host_key = %q }`, r.hosts["web1"].HostKey()))
	r.want(0, "apply")
	r.on("web1", "test -e /srv/ran")
	r.wantRan("installed again", map[string]string{"web1": "2/1"})

	// A change together with the new address still runs the command and the handler.
	r.circuit("web.circuit.hcl", strings.NewReplacer("HOSTS", `a = "{web1}"`, "one", "two").Replace(removable))
	r.want(0, "apply")
	r.wantRan("a change and a new address", map[string]string{"web1": "3/1"})

	// The key gets another machine. The old one needs a password for sudo at first.
	r.removableOn(`a = "{web2}"`)
	r.on("web1", "mv /etc/sudoers.d /etc/sudoers.off; mkdir /etc/sudoers.d; echo 'deploy ALL=(ALL) ALL' >/etc/sudoers.d/deploy")
	r.want(tfhosts.ExitFailed, "plan")
	r.on("web1", "rm -r /etc/sudoers.d; mv /etc/sudoers.off /etc/sudoers.d")
	r.want(0, "apply")
	r.on("web1", "test ! -e /srv/config")
	r.wantSteps("web2", true)

	if err := os.Remove(filepath.Join(r.dir, "circuits", "web.circuit.hcl")); err != nil {
		t.Fatal(err)
	}
	r.want(0, "apply")
	r.wantSteps("web2", false)
	r.converged()
}

// The route to a removed host comes from the other hosts of its circuit, or from OpenSSH, but never from the state.
func TestSlowRemovalThroughAJumpHost(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "jump", "web1", "web2")
	jump := r.hosts["jump"]
	for _, name := range []string{"web1", "web2"} {
		r.on(name, "sed -i '1i AllowUsers deploy@"+jump.Addr()+"' /etc/ssh/sshd_config; systemctl restart ssh")
	}
	write := func(names ...string) {
		r.circuit("web.circuit.hcl", strings.NewReplacer("HOSTS", strings.Trim(hostList(names...), "{}"), "become ", "jump_hosts = [\"deploy@{jump}\"]\nbecome ").Replace(removable))
	}
	write("web1", "web2")
	r.want(0, "apply")

	r.freshRunner("jump", "web1")
	write("web1")
	r.want(0, "apply")
	r.wantSteps("web2", false)

	home, logins := r.freshRunner("jump"), r.sshCount(jump)
	r.addSSHFile(home, "id_ed25519", readFile(t, r.fleet.KeyFile()))
	r.circuit("web.circuit.hcl", "")
	if res := r.want(tfhosts.ExitFailed, "plan"); !strings.Contains(res.stderr, "jump host") || r.sshCount(jump) != logins {
		t.Errorf("want a hint about the jump host, and no connection to it:\n%s", res.stderr)
	}
	r.addSSHFile(home, "config", fmt.Sprintf("Host %s\nProxyJump deploy@%s\n", r.hosts["web1"].Addr(), jump.Addr()))
	// ssh takes the home from /etc/passwd, so it needs help to find this file.
	if err := os.WriteFile(filepath.Join(home, "ssh"), []byte("#!/bin/sh\nPATH=${PATH#*:}\nexec ssh -F ~/.ssh/config \"$@\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	r.with("PATH="+home+":"+os.Getenv("PATH")).want(0, "apply")
	r.wantSteps("web1", false)
}

func TestSlowForgetADeadHost(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	r.circuit("encryption.tf", `terraform {
  encryption {
    `+statekey.Provider("k", "a passphrase for this test")+`
    method "aes_gcm" "m" { keys = key_provider.external.k }
    state { method = method.aes_gcm.m }
  }
}`)
	r.removableOn(`web1 = "{web1}", web2 = "{web2}"`)
	r.want(0, "apply")
	logins, serial := r.sshCount(r.hosts["web2"]), r.backendState().Get("serial").Int()
	res := r.want(tfhosts.ExitFailed, "forget", "web2")
	if !strings.Contains(res.stdout, `conn3x_timer.web__job["web2"]`) || !strings.Contains(res.stderr, "warning") || r.sshCount(r.hosts["web2"]) != logins {
		t.Errorf("want a list, a warning about the configured host, and no login:\n%s%s", res.stdout, res.stderr)
	}

	if err := r.hosts["web2"].Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.removableOn(`web1 = "{web1}"`)
	if res := r.want(tfhosts.ExitFailed, "plan"); strings.Count(res.stderr, "tf-hosts forget "+r.hosts["web2"].Addr()) != 1 {
		t.Errorf("want one error with the way out:\n%s", res.stderr)
	}
	if code, shown := r.onTerminal("yes", "forget", "web2"); code != 0 || strings.Contains(shown, "warning") {
		t.Fatalf("exit %d:\n%s", code, shown)
	}
	if got := r.backendState().Get("serial").Int(); got != serial+1 {
		t.Errorf("the serial went from %d to %d, want one write", serial, got)
	}
	r.converged()
}

// A dead host that was removed does not block the others, and stays in the state.
func TestSlowRemovedHostIsSkipped(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	r.removableOn(`web1 = "{web1}", web2 = "{web2}"`)
	r.want(0, "apply")
	if err := r.hosts["web2"].Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.circuit("web.circuit.hcl", strings.NewReplacer("HOSTS", `web1 = "{web1}"`, "one", "two").Replace(removable))
	r.want(0, "plan", "--on", "web1")
	r.want(tfhosts.ExitNodesFailed, "apply", "--skip-unreachable")
	r.wantRan("the other host", map[string]string{"web1": "2/1"})
	if !slices.Contains(strings.Fields(r.want(0, "state-list").stdout), `conn3x_timer.web__job["web2"]`) {
		t.Error("the timer has left the state, but is still on its host")
	}
	r.want(0, "forget", "-auto-approve", r.hosts["web2"].Addr())
	r.converged()

	// A rollout plans each batch again.
	moved := fmt.Sprintf(`web1 = { address = "::ffff:{web1}", host_key = %q }`, r.hosts["web1"].HostKey())
	r.circuit("web.circuit.hcl", strings.NewReplacer("HOSTS", moved, "one", "two").Replace(removable))
	r.want(0, "apply", "--batch-size", "1")
	r.wantRan("a new address in a batch", map[string]string{"web1": "2/1"})
	r.converged()
}
