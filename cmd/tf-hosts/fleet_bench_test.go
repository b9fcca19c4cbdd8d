package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// peers is a fleet that each of the compared tools deploys in turn, with a new system each time.
type peers struct {
	*rig
	binary  string // of tf-hosts
	names   []string
	version int
	systems map[string]*fleettest.Closure
}

func newPeers(b *testing.B, hosts int) *peers {
	b.Helper()
	return newPeersOn(b, fleettest.Hosts(hosts))
}

func newPeersOn(b *testing.B, configs []fleettest.HostConfig) *peers {
	b.Helper()
	hosts := len(configs)
	fleettest.Require(b)
	for _, kv := range fleettest.NixEnv() {
		k, v, _ := strings.Cut(kv, "=")
		b.Setenv(k, v)
	}
	fleet := fleettest.New(b, fleettest.Config{Hosts: configs})
	p := &peers{rig: newRig(b, fleet), binary: buildProgram(b), systems: map[string]*fleettest.Closure{}}
	p.runner = map[string]any{"parallelism": hosts}
	for i := range hosts {
		p.names = append(p.names, fmt.Sprintf("bench.h%02d", i+1))
	}
	return p
}

// next builds a new system for all hosts, so that no tool finds its work done.
func (p *peers) next() {
	p.t.Helper()
	p.version++
	slow := fleettest.Behaviour{SleepSeconds: 5}
	for i, name := range p.names {
		c := p.system(name, fleettest.ClosureSpec{
			Version: fmt.Sprint(p.version), PayloadPaths: 2, PayloadBytes: 100_000,
			// The action "switch" is a test followed by a boot.
			Behaviour: map[string]fleettest.Behaviour{"switch": slow, "test": slow},
		})
		if err := c.Build(p.t.Context()); err != nil {
			p.t.Fatal(err)
		}
		p.onHost(name, p.fleet.Hosts[i])
		p.nodes[name]["nixos_conf"] = c.Out // no tool has anything to evaluate
		p.systems[name] = c
	}
}

func (p *peers) timed(cmd *exec.Cmd) float64 {
	p.t.Helper()
	begin := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		p.t.Fatalf("%q: %v\n%s", cmd.Args, err, out)
	}
	spent := time.Since(begin).Seconds()
	return spent
}

// done requires that every host runs the newest system.
func (p *peers) done(names []string) {
	p.t.Helper()
	for i, name := range names {
		p.wantRuns(p.fleet.Hosts[i], p.systems[name], fmt.Sprint(p.version))
	}
}

// own returns the time of one apply of tf-hosts on the first n hosts.
func (p *peers) own(n int) float64 {
	p.t.Helper()
	p.next()
	args := []string{"apply"}
	if n < len(p.names) {
		args = append(args, "--on", strings.Join(p.names[:n], ","))
	}
	cmd, _, _ := p.command(args...)
	cmd.Path, cmd.Stdout, cmd.Stderr = p.binary, nil, nil
	spent := p.timed(cmd)
	p.done(p.names[:n])
	return spent
}

// plainTasks do the minimum to change a host: copy the system, set the profile, and switch.
const plainTasks = `
    - command: nix --extra-experimental-features nix-command copy --no-check-sigs --to ssh-ng://root@{{ ansible_host }} {{ system }}
      delegate_to: localhost
      connection: local
    - raw: nix-env -p /nix/var/nix/profiles/system --set {{ system }}
    - raw: "{{ system }}/bin/switch-to-configuration switch"
`

// guardedTasks do the same as a deploy of tf-hosts. They read and protect what the host runs, and
// check the copy and the pre-switch checks. The activation is a separate unit, which rolls back
// unless it is confirmed over a new connection. Finally, they read again what the host runs.
const guardedTasks = `
    - raw: readlink -f /run/current-system /nix/var/nix/profiles/system; df -Pk /nix/store; systemctl list-units --state=failed --plain --no-legend
      register: before
    - raw: mkdir -p /nix/var/nix/gcroots/peer && ln -sfn {{ system }} /nix/var/nix/gcroots/peer/new && ln -sfn "$(readlink -f /run/current-system)" /nix/var/nix/gcroots/peer/old
    - command: nix --extra-experimental-features nix-command copy --no-check-sigs --to ssh-ng://root@{{ ansible_host }} {{ system }}
      delegate_to: localhost
      connection: local
    - raw: nix-store --check-validity {{ system }} && test -e {{ system }}/nixos-version
    - raw: "{{ system }}/bin/switch-to-configuration check"
    - raw: |
        rm -f /run/peer.*
        cat >/run/peer.sh <<'END'
        old=$(readlink -f /run/current-system)
        "$1/bin/switch-to-configuration" test
        touch /run/peer.waits
        n=0
        until [ -e /run/peer.confirmed ] || [ $n -ge 450 ]; do sleep 0.2; n=$((n + 1)); done
        if [ -e /run/peer.confirmed ]; then
          nix-env -p /nix/var/nix/profiles/system --set "$1" && "$1/bin/switch-to-configuration" boot && touch /run/peer.done
        else
          "$old/bin/switch-to-configuration" test
        fi
        END
        systemd-run --quiet --collect --unit=peer-$(date +%s%N) /bin/sh /run/peer.sh {{ system }}
    - raw: until [ -e /run/peer.waits ]; do sleep 0.2; done
    - meta: reset_connection
    - raw: touch /run/peer.confirmed; until [ -e /run/peer.done ]; do sleep 0.2; done
    - raw: readlink -f /run/current-system /nix/var/nix/profiles/system; systemctl list-units --state=failed --plain --no-legend
      register: after
    - assert: {that: "after.stdout_lines[0] == system and after.stdout_lines[1] == system"}
`

// ansible runs the tasks on all hosts at once.
func (p *peers) ansible(playbook, tasks string) float64 {
	p.t.Helper()
	p.next()
	inventory := "[all]\n"
	for i, name := range p.names {
		inventory += fmt.Sprintf("h%d ansible_host=%s system=%s\n", i, p.fleet.Hosts[i].Addr(), p.systems[name].Out)
	}
	inventory += "[all:vars]\nansible_user=root\nansible_ssh_common_args=-F " + p.sshConfig() + "\n"
	p.writeFile("inventory", inventory)
	p.writeFile("playbook.yml", "- hosts: all\n  gather_facts: false\n  tasks:"+tasks)
	cmd := exec.Command(playbook, "-i", "inventory", "--forks", fmt.Sprint(len(p.names)), "playbook.yml")
	cmd.Dir = p.dir
	cmd.Env = append(os.Environ(), append(fleettest.NixEnv(), "NIX_SSHOPTS=-F "+p.sshConfig(), "ANSIBLE_PIPELINING=True", "HOME="+p.dir)...)
	spent := p.timed(cmd)
	p.done(p.names)
	return spent
}

// floor returns the time of the minimum that changes the first n hosts, without any tool: for each
// host, one nix copy and one ssh that sets the profile and switches, all at the same time. It is
// what the hosts and OpenSSH need on this machine.
func (p *peers) floor(n int) float64 {
	p.t.Helper()
	p.next()
	config := p.sshConfig()
	var script strings.Builder
	for i, name := range p.names[:n] {
		host, system := "root@"+p.fleet.Hosts[i].Addr(), p.systems[name].Out
		fmt.Fprintf(&script, "{ nix --extra-experimental-features nix-command copy --no-check-sigs --to ssh-ng://%s %s && ssh -F %s %s 'nix-env -p /nix/var/nix/profiles/system --set %[2]s && %[2]s/bin/switch-to-configuration switch' || kill $$; } &\n", host, system, config, host)
	}
	cmd := exec.Command("sh", "-c", script.String()+"wait")
	cmd.Env = append(os.Environ(), append(fleettest.NixEnv(), "NIX_SSHOPTS=-F "+config)...)
	spent := p.timed(cmd)
	p.done(p.names[:n])
	return spent
}

// copies returns the time to copy the systems to all hosts at once, without activating them. No
// tool can activate the last host before that.
func (p *peers) copies() float64 {
	p.t.Helper()
	p.next()
	var script strings.Builder
	for i, name := range p.names {
		fmt.Fprintf(&script, "{ nix --extra-experimental-features nix-command copy --no-check-sigs --to ssh-ng://root@%s %s || kill $$; } &\n", p.fleet.Hosts[i].Addr(), p.systems[name].Out)
	}
	cmd := exec.Command("sh", "-c", script.String()+"wait")
	cmd.Env = append(os.Environ(), append(fleettest.NixEnv(), "NIX_SSHOPTS=-F "+p.sshConfig())...)
	return p.timed(cmd)
}

// morph deploys with replacements for its evaluation and its build.
func (p *peers) morph(binary string) float64 {
	p.t.Helper()
	p.next()
	type host struct{ Name, TargetHost, TargetUser string }
	var hosts []host
	build := "#!/bin/sh\nfor a; do [ \"$last\" = --out-link ] && link=$a; last=$a; done\nmkdir -p \"$0.d\" && cd \"$0.d\" && rm -f ./*\n"
	for i, name := range p.names {
		hosts = append(hosts, host{name, p.fleet.Hosts[i].Addr(), "root"})
		build += fmt.Sprintf("ln -s %s %s\n", p.systems[name].Out, name)
	}
	text, err := json.Marshal(map[string]any{"hosts": hosts, "meta": map[string]any{}})
	if err != nil {
		p.t.Fatal(err)
	}
	p.writeFile("eval", "#!/bin/sh\ncase $* in *buildShell*) echo null; exit ;; esac\ncat <<'END'\n"+string(text)+"\nEND\n")
	p.writeFile("build", build+"ln -sfn \"$0.d\" \"$link\"\n")
	for _, name := range []string{"eval", "build"} {
		if err := os.Chmod(filepath.Join(p.dir, name), 0o700); err != nil {
			p.t.Fatal(err)
		}
	}
	p.writeFile("deployment.nix", "{}\n")
	cmd := exec.Command(binary, "deploy", "deployment.nix", "switch")
	cmd.Dir = p.dir
	cmd.Env = append(os.Environ(), append(fleettest.NixEnv(), "SSH_CONFIG_FILE="+p.sshConfig(),
		"MORPH_NIX_EVAL_CMD="+filepath.Join(p.dir, "eval"), "MORPH_NIX_BUILD_CMD="+filepath.Join(p.dir, "build"))...)
	spent := p.timed(cmd)
	p.done(p.names)
	return spent
}

// sshConfig writes an OpenSSH configuration for the fleet, with strict checks of host keys.
func (p *peers) sshConfig() string {
	p.t.Helper()
	known := ""
	for _, h := range p.fleet.Hosts {
		known += h.Addr() + " " + h.HostKey() + "\n"
	}
	p.writeFile("known", known)
	p.writeFile("ssh_config", fmt.Sprintf("Host *\n IdentityFile %s\n IdentitiesOnly yes\n BatchMode yes\n UserKnownHostsFile %s\n",
		p.fleet.KeyFile(), filepath.Join(p.dir, "known")))
	return filepath.Join(p.dir, "ssh_config")
}

// BenchmarkTwentyHosts changes 20 hosts, the canaries first. Each activation sleeps for 5 s. The metrics
// are ratios: of the fleet to one host, of tf-hosts to the minimum (no tool and no guard), and of
// other tools to tf-hosts if they are installed: ansible-playbook on PATH, and the morph that
// TF_HOSTS_BENCH_MORPH names.
func BenchmarkTwentyHosts(b *testing.B) {
	const hosts = 20
	p := newPeers(b, hosts)
	p.own(hosts) // the first apply creates the resources, and learns the SSH settings
	for b.Loop() {
		one := p.own(1)
		spent := p.record().Nodes[p.names[0]].Seconds
		activation := spent["activate"] + spent["confirm"] + spent["verify"]
		before := p.sshCount(p.fleet.Hosts[hosts-1])
		all := p.own(hosts)
		after := p.sshCount(p.fleet.Hosts[hosts-1])
		b.Logf("%d cores: one host %.1f s, %d hosts %.1f s, %d authentications a host", runtime.NumCPU(), one, hosts, all, after.Accepted-before.Accepted)
		b.ReportMetric(all/one, "fleet/one")
		b.ReportMetric(float64(after.Accepted-before.Accepted), "auth/host")
		floorOne, floor := p.floor(1), p.floor(hosts)
		b.Logf("without any tool and guard: one host %.1f s, %d hosts %.1f s", floorOne, hosts, floor)
		b.ReportMetric(all/floor, "fleet/floor")
		b.ReportMetric(floor/floorOne, "floor/one")
		copies := p.copies()
		b.Logf("the copies alone, all at once: %.1f s; one host alone, from its activation on: %.1f s", copies, activation)
		b.ReportMetric(copies+activation, "least-s") // the last host to get its system still has to activate it
		if playbook, err := exec.LookPath("ansible-playbook"); err == nil {
			spent := p.ansible(playbook, guardedTasks)
			plain := p.ansible(playbook, plainTasks)
			b.Logf("ansible %.1f s; without guard, checks and roots %.1f s", spent, plain)
			b.ReportMetric(spent/all, "ansible/tf-hosts")
			b.ReportMetric(plain/all, "plain-ansible/tf-hosts")
		}
		if binary := os.Getenv("TF_HOSTS_BENCH_MORPH"); binary != "" {
			spent := p.morph(binary)
			b.Logf("morph %.1f s", spent)
			b.ReportMetric(spent/all, "morph/tf-hosts")
		}
	}
}
