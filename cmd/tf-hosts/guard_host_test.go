package main

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// guardRig is a deployer with one circuit for the host web1.
type guardRig struct {
	*circuitRig
	// login are the lines of the ssh block besides the key.
	login string
}

const (
	asDeploy = "user = \"deploy\"\nbecome = true\n"
	// shortTrial is for tests that wait for the deadline.
	shortTrial = "confirm_after = \"20s\"\n"
	otherKey   = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
)

func newGuardRig(t *testing.T) *guardRig {
	t.Helper()
	t.Parallel()
	return newGuardRigWith(t, fleettest.Plain)
}

func newGuardRigWith(t *testing.T, image fleettest.Image) *guardRig {
	t.Helper()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{
		Name: "web1", NetAdmin: true, Image: image, Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}},
	}}})
	r := &guardRig{&circuitRig{rig: newRig(t, fleet), hosts: map[string]*fleettest.Host{"web1": fleet.Hosts[0]}}, asDeploy}
	r.knowHosts()
	r.more = map[string]any{"circuits": []string{"circuits"}}
	return r
}

// steps writes the circuit. A step is "NAME MODULE argument; argument", and can end with " => ACTION UNIT" for a handler.
func (r *guardRig) steps(steps ...string) {
	r.t.Helper()
	text := "circuit \"c\" {\nhosts = { web1 = \"{web1}\" }\nssh {\nprivate_key_file = \"{key}\"\n" + r.login + "}\n"
	for _, step := range steps {
		step, handler, _ := strings.Cut(step, " => ")
		words, notify := strings.SplitN(step, " ", 3), ""
		if action, unit, ok := strings.Cut(handler, " "); ok {
			notify = fmt.Sprintf("notify = [\"load_%s\"]\n", words[0])
			text += fmt.Sprintf("handler \"load_%s\" {\nservice {\nname = %q\naction = %q\nsettle = \"1s\"\n}\n}\n", words[0], unit, action)
		}
		text += fmt.Sprintf("step %q {\n%s {\n%s\n}\n%s}\n", words[0], words[1], strings.ReplaceAll(words[2], "; ", "\n"), notify)
	}
	own, err := os.ReadFile(r.fleet.KeyFile() + ".pub")
	if err != nil {
		r.t.Fatal(err)
	}
	r.circuit("c.circuit.hcl", strings.NewReplacer("{own}", strings.TrimSpace(string(own)), "{gateway}", r.fleet.Gateway()).Replace(text+"}\n"))
}

// logsIn reports whether OpenSSH can log in as deploy, and become root.
func (r *guardRig) logsIn() bool {
	out, _ := exec.CommandContext(r.t.Context(), "ssh", "-F", "none", "-i", r.fleet.KeyFile(), "-o", "BatchMode=yes", "-o", "ConnectTimeout=5",
		"-o", "UserKnownHostsFile="+filepath.Join(r.dir, ".ssh", "known_hosts"), "deploy@"+r.hosts["web1"].Addr(), "sudo -n id -u").Output()
	return string(out) == "0\n"
}

// wantLogin waits until no trial is left on the host, and requires the login to work.
func (r *guardRig) wantLogin() {
	r.t.Helper()
	eventually(r.t, 3*time.Minute, "the end of the trial", func() bool {
		return r.on("web1", `left() { ls /var/lib/tf-hosts/guard /home/deploy/.local/state/tf-hosts/guard /etc/systemd/system 2>&1 | grep -E 'armed|undoing|tf-hosts-guard'; }
if left; then sleep 1; fi`) == ""
	})
	eventually(r.t, time.Minute, "the old login", r.logsIn)
}

// wantVerdict requires that an apply fails with a verdict.
func (r *guardRig) wantVerdict(want tfhosts.Status) {
	r.t.Helper()
	res := r.tfHosts("apply", "--json")
	if got := gjson.Get(res.stderr, `..#(kind=="verdict").verdict.status`).Str; res.code == 0 || got != string(want) {
		r.t.Fatalf("exit %d with the verdict %q, want %s\n%s\n%s", res.code, got, want, res.stderr, r.on("web1", "journalctl -n 40 -o cat || :"))
	}
}

func (r *guardRig) wantChanges() {
	r.t.Helper()
	r.want(tfhosts.ExitChanges, "plan", "--", "-detailed-exitcode")
}

// killAt kills an apply right before an operation.
func (r *guardRig) killAt(op string) {
	r.t.Helper()
	reached, killed := make(chan struct{}), make(chan struct{})
	defer close(killed)
	reach := sync.OnceFunc(func() { close(reached) })
	cmd, _, stderr := r.asking(func(at string) {
		if at == op {
			reach()
			<-killed
		}
	}).command("apply")
	if err := cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	ended := make(chan error)
	go func() { ended <- cmd.Wait() }()
	select {
	case <-reached:
		if err := cmd.Process.Kill(); err != nil {
			r.t.Error(err)
		}
		if err := <-ended; err == nil {
			r.t.Error("the apply has survived SIGKILL")
		}
	case err := <-ended:
		r.t.Fatalf("the apply ended before %s: %v\n%s", op, err, stderr)
	}
}

const (
	motd        = `motd file path = "/etc/motd"; content = "hello\n"`
	dropIn      = `sshd file path = "/etc/ssh/sshd_config.d/00-test.conf"; content = `
	badDropIn   = dropIn + `"AllowUsers ops\n"`
	goodDropIn  = dropIn + `"AllowUsers deploy root\n"`
	allowSSH    = `ssh ufw action = "allow"; port = "22/tcp"; enable = true`
	noSudo      = `sudo file path = "/etc/sudoers"; content = "root ALL=(ALL) ALL\n"; mode = "0440"`
	rebootsHost = `reboot reboot timeout = "5m"`
)

// lockout is a way to lock yourself out.
type lockout struct {
	image fleettest.Image
	login string
	// prepare is a script that runs first, and check one that must succeed after the rollback.
	prepare, check string
	// before is applied first, and steps then take its place.
	before, steps []string
}

// waitingRows is how many rows wait for their deadlines at once. With t.Parallel, they would start after all other tests,
// and leave the processor idle.
const waitingRows = 4

// lockouts returns the cases in which the real systemd, sshd, sudo or firewall decides whether a rollback works. All
// others belong in TestLockoutsRollBack of internal/circuit/steps, which needs no host.
func lockouts() map[string]lockout {
	const network = `[Match]\nName=eth0\n[Network]\nAddress=`
	return map[string]lockout{
		"typo and restart":   {steps: []string{dropIn + `"Prot 22\n" => restart ssh`}},
		"loaded by a reboot": {steps: []string{badDropIn, rebootsHost}},
		"another port":       {steps: []string{`port line path = "/etc/ssh/sshd_config"; regexp = "^#?Port "; line = "Port 2200"; reload = "systemctl restart ssh"`}},
		"sshd masked":        {steps: []string{`off service name = "ssh"; state = "stopped"; enabled = false; masked = true`}},
		"sshd left behind under its alias": { // as when systemd loses track of it, which disabling it causes only sometimes
			prepare: `mkdir -p /run/systemd/system/ssh.service.d; printf '[Service]\nKillMode=none\n' >/run/systemd/system/ssh.service.d/a.conf; systemctl daemon-reload`,
			steps:   []string{`off service_action name = "sshd"; action = "stop"`},
			check:   "systemctl is-active ssh",
		},
		"socket of sshd": {
			prepare: "systemctl disable --now ssh; systemctl enable --now ssh.socket",
			steps: []string{
				`port file path = "/etc/systemd/system/ssh.socket.d/a.conf"; content = "[Socket]\nListenStream=\nListenStream=2200\n"`,
				`load command command = "systemctl daemon-reload && systemctl stop ssh && systemctl restart ssh.socket"`,
			},
		},
		"sudoers": {steps: []string{noSudo}},

		"ufw narrowed too far": {image: fleettest.UFW, before: []string{allowSSH}, steps: []string{allowSSH + `; from = "192.0.2.0/24"`}},
		"firewalld":            {image: fleettest.Firewalld, prepare: "systemctl start firewalld", steps: []string{`us firewalld rich_rule = "rule family=\"ipv4\" source address=\"{gateway}\" reject"`}},
		"nftables drops all": {image: fleettest.Nftables, steps: []string{
			`nft file path = "/etc/nftables.conf"; content = "table inet a {\nchain b {\ntype filter hook input priority 0\npolicy drop\n}\n}\n" => restart nftables`,
		}},
		"new rules for nft": {
			image: fleettest.Nftables, prepare: "nft add table ip other", check: "nft list table ip other",
			steps: []string{`nft file path = "/opt/rules"; reload = "nft -f /opt/rules"; content = "table inet a {\nchain b {\ntype filter hook input priority 0\ntcp dport 22 tcp flags syn reject\n}\n}\n"`},
		},
		"new rules for iptables": {
			image: fleettest.UFW, prepare: "iptables -N other; iptables -P FORWARD DROP", check: "iptables -S other; iptables -S FORWARD | grep DROP",
			steps: []string{`rules file path = "/opt/rules"; reload = "iptables-restore /opt/rules"; content = "*filter\n-A INPUT -p tcp --syn -j REJECT\nCOMMIT\n"`},
		},
		"address": {
			prepare: `printf "` + network + `$(ip -4 -o a show eth0 | awk '{ print $4 }')\n" >/etc/systemd/network/a.network; systemctl restart systemd-networkd`,
			steps:   []string{`net file path = "/etc/systemd/network/a.network"; content = "` + network + `192.0.2.7/24\n" => restart systemd-networkd`},
		},
	}
}

// arrange returns a rig whose next apply locks it out.
func (l lockout) arrange(t *testing.T) *guardRig {
	t.Helper()
	r := newGuardRigWith(t, l.image)
	r.on("web1", l.prepare)
	if l.before != nil {
		r.steps(l.before...)
		r.want(0, "apply")
	}
	r.login = cmp.Or(l.login, asDeploy) + shortTrial
	r.steps(l.steps...)
	return r
}

func TestSlowLockoutsRollBack(t *testing.T) {
	t.Parallel()
	rows := lockouts()
	names := rotation.Due(tfhosts.SortedNames(rows))
	tfhosts.Each(len(names), waitingRows, func(i int) {
		t.Run(names[i], func(t *testing.T) {
			l := rows[names[i]]
			r := l.arrange(t)
			r.wantVerdict(tfhosts.RolledBack)
			r.wantLogin()
			r.on("web1", l.check)
			r.wantChanges()
		})
	})
}

func TestSlowHostRollsBackWithoutTheDeployer(t *testing.T) {
	t.Parallel()
	const exclusiveKey = `key authorized_key user = "deploy"; exclusive = true; key = "` + otherKey + `"`
	rows := []struct {
		name, op, then string
		lockout
	}{
		{"AllowUsers", "guard.confirm", "power cut", lockout{steps: []string{badDropIn + `; validate = "sshd -t -f %s" => reload ssh`}}},
		{"ufw for others", "guard.confirm", "", lockout{
			image: fleettest.UFW, prepare: "iptables -P FORWARD DROP", check: "iptables -S FORWARD | grep DROP", steps: []string{allowSSH + `; from = "192.0.2.0/24"`},
		}},
		{"exclusive key", "guard.undo", "mount", lockout{steps: []string{exclusiveKey}}},
		{"sudoers", "guard.confirm", "full disk", lockout{steps: []string{noSudo}}},
		{"own key removed", "guard.confirm", "", lockout{before: []string{motd, `key authorized_key user = "deploy"; key = "{own}"`}, steps: []string{motd}}},
		{"login without root", "guard.confirm", "", lockout{login: "user = \"deploy\"\n", steps: []string{exclusiveKey}}},
	}
	rows = rotation.Due(rows)
	tfhosts.Each(len(rows), waitingRows, func(i int) {
		c := rows[i]
		t.Run(c.name+" "+c.then, func(t *testing.T) {
			r := c.arrange(t)
			if c.then == "full disk" {
				r.on("web1", "mkdir -p /var/lib/tf-hosts; mount -t tmpfs -o size=1m,mode=700 none /var/lib/tf-hosts")
			}
			r.killAt(c.op)
			if r.logsIn() && r.on("web1", "find /var/lib/tf-hosts /home -name '*.armed' 2>/dev/null || :") != "" {
				t.Fatal("the steps have not locked us out")
			}
			switch h := r.hosts["web1"]; c.then {
			case "power cut":
				if err := cmp.Or(h.Crash(t.Context()), h.Start(t.Context())); err != nil {
					t.Fatal(err)
				}
			case "mount":
				r.on("web1", "mount -t tmpfs none /var/lib/tf-hosts")
			case "full disk":
				r.on("web1", "cat /dev/zero >/var/lib/tf-hosts/filler || :")
			}
			r.wantLogin()
			r.on("web1", c.check)
			r.wantChanges()
			r.steps(append(c.before, `next command command = "true"`)...)
			r.want(0, "apply")
			r.converged()
		})
	})
}

// If the next apply left the trial of a killed run alone, it would succeed, and the host would roll back afterwards.
func TestSlowApplyContinuesAKilledTrial(t *testing.T) {
	r := newGuardRig(t)
	r.login += "confirm_after = \"10m\"\n"
	for _, op := range []string{"guard.begin", "guard.save", "file.update", "service_action.reload", "guard.confirm"} {
		r.steps(dropIn + `"# ` + op + `\n" => reload ssh`)
		r.killAt(op)
		r.want(0, "apply")
		r.wantLogin()
		r.converged()
	}
	// The killed run has written the file, and the next one only runs the handler.
	r.steps(badDropIn + " => reload ssh")
	r.killAt("service_action.reload")
	r.wantVerdict(tfhosts.RolledBack)
	r.wantLogin()
}

// If the state forgot the old key in a rollback, the next attempt would leave that key on the host.
func TestSlowReplacedKeyIsRevokedAfterARollback(t *testing.T) {
	r := newGuardRig(t)
	r.steps(`key authorized_key user = "deploy"; key = "{own}"`)
	r.want(0, "apply")
	const replaced = `key authorized_key user = "deploy"; key = "` + otherKey + `"`
	r.steps(replaced)
	r.wantVerdict(tfhosts.RolledBack)
	r.wantLogin()
	r.login = "user = \"root\"\n"
	r.steps(replaced)
	if r.want(0, "apply"); r.logsIn() {
		t.Error("the old key still logs in")
	}
}

func TestSlowRootDoesNotLockOutAnotherCircuit(t *testing.T) {
	t.Parallel()
	r := newGuardRigWith(t, fleettest.Nftables)
	r.login = "user = \"root\"\n"
	const firewall = `firewall service_action name = "nftables"; action = "start"`
	r.circuit("app.circuit.hcl", "circuit \"app\" {\nhosts = { web1 = \"{web1}\" }\nssh {\nprivate_key_file = \"{key}\"\nuser = \"deploy\"\n"+
		"}\nstep \"app\" {\ncommand { command = \"true\" }\n}\n}\n")
	r.steps(dropIn+`"AllowUsers root\n" => reload ssh`, firewall+`; triggers = conn3x_command.app__app["web1"].revision`)
	r.wantVerdict(tfhosts.RolledBack)
	r.wantLogin()
	r.on("web1", "systemctl is-active nftables") // no plan would offer that action again
}

func TestGuardCostsOneLogin(t *testing.T) {
	r := newGuardRig(t)
	r.steps(motd, goodDropIn+" => reload ssh")
	for _, want := range []int{2, 1} {
		before := r.sshCount(r.hosts["web1"]).Accepted
		r.want(0, "apply")
		if got := r.sshCount(r.hosts["web1"]).Accepted - before; got != want {
			t.Errorf("%d logins, want %d", got, want)
		}
	}
	r.steps(motd, badDropIn+" => reload ssh")
	r.wantVerdict(tfhosts.RolledBack)
	r.wantLogin()
	r.on("web1", "grep deploy /etc/ssh/sshd_config.d/00-test.conf && ! grep -r AllowUsers /var/lib/tf-hosts")
}

func TestSlowGuardKeepsWorkingChanges(t *testing.T) {
	t.Parallel()
	t.Run("long step and reboot", func(t *testing.T) {
		r := newGuardRig(t)
		r.login += "confirm_after = \"30s\"\n"
		r.steps(goodDropIn+" => reload ssh", `long command command = "sleep 40"`, rebootsHost)
		r.want(0, "apply")
		r.wantLogin()
		r.converged()
	})
	t.Run("a switch of NixOS starts no second watcher", func(t *testing.T) {
		r := newGuardRig(t)
		r.steps(goodDropIn, `switch command command = "test -e /etc/systemd/system/tf-hosts-guard.service && systemctl daemon-reload && `+
			`systemctl start sysinit.target && timeout 60 sh -c 'while systemctl -q is-active tf-hosts-guard.service\u003b do sleep 0.1\u003b done'"`)
		r.want(0, "apply")
	})
	t.Run("another host is slow and fails", func(t *testing.T) {
		t.Parallel()
		r := &guardRig{newCircuitRig(t, "web1", "web2"), asDeploy + "confirm_after = \"30s\"\n"}
		r.steps(goodDropIn + " => reload ssh")
		r.circuit("slow.circuit.hcl", "circuit \"slow\" {\nhosts = { web2 = \"{web2}\" }\nssh {\nprivate_key_file = \"{key}\"\n"+asDeploy+
			"}\nstep \"slow\" {\ncommand { command = \"sleep 45 && false\" }\n}\n}\n")
		r.want(tfhosts.ExitFailed, "apply")
		r.wantLogin()
		r.on("web1", "grep deploy /etc/ssh/sshd_config.d/00-test.conf")
	})
	t.Run("narrowed rule for SSH", func(t *testing.T) {
		t.Parallel()
		r := newGuardRigWith(t, fleettest.UFW)
		r.steps(allowSSH)
		r.want(0, "apply")
		r.steps(`bad ufw action = "deny"; from = "10.1.2.3"`, allowSSH+`; from = "10.0.0.0/8"`)
		r.want(0, "apply")
		r.wantLogin()
		r.converged()
		if got := r.on("web1", "awk '/tuple/ { print $4, $9 }' /etc/ufw/user.rules /etc/ufw/user6.rules"); got != "deny 10.1.2.3\nallow 10.0.0.0/8\n" {
			t.Errorf("the rules are\n%s", got)
		}
	})
	t.Run("many removals under ufw limit", func(t *testing.T) {
		t.Parallel()
		r := newGuardRigWith(t, fleettest.UFW)
		steps := []string{`ssh ufw action = "limit"; port = "22/tcp"; enable = true`}
		for i := range 6 {
			steps = append(steps, fmt.Sprintf(`port%d ufw action = "allow"; port = "800%[1]d"`, i))
		}
		r.steps(steps...)
		r.want(0, "apply")
		r.steps(steps[0])
		r.want(0, "apply")
		r.on("web1", "! grep 800 /etc/ufw/user.rules")
	})
	t.Run("key moves to another step", func(t *testing.T) {
		r := newGuardRig(t)
		const key = ` authorized_key user = "deploy"; key = `
		r.steps("mine"+key+`"`+otherKey+`"`, "next"+key+`"{own}"`)
		r.want(0, "apply")
		r.steps("mine" + key + `"{own}"`)
		r.want(0, "apply")
		r.on("web1", "! grep -F '"+otherKey+"' /home/deploy/.ssh/authorized_keys")
	})
	// This is the way of docs/how-to/manage-circuit-hosts.md#change-the-ssh-port-or-the-user.
	t.Run("new port and user", func(t *testing.T) {
		r := newGuardRig(t)
		r.login = "user = \"root\"\n"
		r.steps(`key authorized_key user = "root"; key = "{own}"`, dropIn+`"Port 22\nPort 2222\n" => reload ssh`)
		r.want(0, "apply")
		r.login = asDeploy + "port = 2222\n"
		r.steps(dropIn + `"Port 2222\nPermitRootLogin no\n" => reload ssh`)
		r.want(0, "apply")
		r.converged()
		r.on("web1", "! ss -ltn | grep ':22 ' && ! grep ssh- /root/.ssh/authorized_keys")
	})
}

func TestSlowFailedReloadRestoresEverything(t *testing.T) {
	t.Parallel()
	for name, tools := range map[string]string{"coreutils": ":", "busybox": `
for name in $(busybox --list | grep -Ev '^(busybox|dpkg.*|init|halt|poweroff|reboot|login|su|passwd)$'); do ln -s /usr/bin/busybox /usr/local/bin/$name; done
ln -sfn busybox /usr/bin/sh`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newGuardRigWith(t, fleettest.BusyBox)
			r.on("web1", "mount --bind /proc/sys/net /proc/sys/net; mount -o remount,bind,rw /proc/sys/net")
			r.on("web1", tools+"\ngroupadd -U deploy ops; ln -s /etc/issue /etc/security/link; echo a >/etc/security/old; chmod 2750 /etc/sudoers.d")
			const first = `first file path = "/etc/security/it's here"; on_remove = "restore"; content = `
			r.steps(first + `"1"`)
			r.want(0, "apply")
			const everything = `set -- /etc/security /etc/sudoers.d /etc/motd /etc/passwd /etc/shadow /etc/group /var/lib/tf-hosts/receipts /var/lib/tf-hosts/backup
{ find "$@" -exec stat -c '%N %a %u %g' {} +; find "$@" /etc/sysctl.d -type f -exec sha256sum {} +; } | sort; cat /proc/sys/net/ipv4/ip_default_ttl`
			before := r.on("web1", everything)
			r.steps(first+`"2"; owner = "deploy"`,
				`link file path = "/etc/security/link"; content = "a"`,
				`gone file path = "/etc/security/old"; state = "absent"`,
				`dir directory path = "/etc/security/new"`,
				`in link path = "/etc/security/new/link"; target = "a"`,
				`mode directory path = "/etc/sudoers.d"`,
				`a line path = "/etc/security/limits.conf"; line = "# a"`,
				`b line path = "/etc/security/limits.conf"; line = "# b"`,
				`ttl sysctl name = "net.ipv4.ip_default_ttl"; value = "77"`,
				`group group name = "ops"; gid = 4242`,
				`user user name = "deploy"; groups = ["adm"]; shell = "/bin/sh"; password_hash_wo = "$6$a$b"`,
				motd+`; reload = "echo >>/run/reloads && ! grep hello /etc/motd"`)
			r.wantVerdict(tfhosts.RolledBack)
			if diff := gocmp.Diff(before, r.on("web1", everything)); diff != "" {
				t.Errorf("the host (-before +after):\n%s", diff)
			}
			r.on("web1", `test "$(wc -l </run/reloads)" = 2`)
		})
	}
}

func TestSlowWhatTheGuardCannotUndo(t *testing.T) {
	r := newGuardRig(t)
	r.on("web1", "echo PerSourcePenalties no >/etc/ssh/sshd_config.d/01.conf; systemctl reload ssh")
	const breaks = `breaks command command = "mv /etc/sudoers /etc/sudoers.gone"`
	r.steps(breaks)
	r.wantVerdict(tfhosts.AuthFailed)
	r.on("web1", "mv /etc/sudoers.gone /etc/sudoers")

	r.login += "confirm_after = \"10s\"\n"
	r.steps(goodDropIn, `breaks command command = "mv /home/deploy/.ssh /home/deploy/gone"`)
	r.wantVerdict(tfhosts.RollbackFailed)
	r.on("web1", "mv /home/deploy/gone /home/deploy/.ssh")

	// Without room for the copies, nothing is changed.
	r.on("web1", "mount -t tmpfs -o size=8k none /var/lib/tf-hosts/guard")
	r.steps(badDropIn + " => reload ssh")
	r.want(tfhosts.ExitFailed, "apply")
	r.on("web1", "! test -e /etc/ssh/sshd_config.d/00-test.conf")

	r.login += "guard = false\n"
	r.steps(badDropIn + " => reload ssh")
	if res := r.want(0, "apply", "--json"); gjson.Get(res.stderr, `..#(op=="guard").kind`).Str != tfhosts.EventWarning || r.logsIn() {
		t.Errorf("with guard = false, want a warning and a lockout\n%s", res.stderr)
	}
}

func TestSlowPassRollsBack(t *testing.T) {
	r := newGuardRig(t)
	r.steps(motd, badDropIn+" => reload ssh")
	res := r.want(tfhosts.ExitFailed, "pass", "circuits", "--json", "--host", "ssh://deploy@"+r.hosts["web1"].Addr(),
		"--key-file", r.fleet.KeyFile(), "--host-key", r.hosts["web1"].HostKey())
	if got := gjson.Get(res.stdout, "outcome").Str; got != string(tfhosts.RolledBack) {
		t.Errorf("the outcome is %q\n%s", got, res.stderr)
	}
	r.wantLogin()
}
