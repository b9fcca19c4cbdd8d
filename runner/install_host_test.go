package runner_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

const strangersKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHhGgKPiBkYcVn6MU2AnfHUlWZ4CQNjaUD7CKQGkQIYr"

// installBed has a request that may install its host.
type installBed struct {
	*bed
	req runner.Request
	log string
}

func newInstallBed(t *testing.T, cfg fleettest.HostConfig) *installBed {
	t.Helper()
	cfg.NoPenalties = true
	b := &installBed{bed: newBed(t, cfg), log: filepath.Join(t.TempDir(), "phases")}
	b.req = runner.Request{
		Name: "h1", Node: b.node(""), Built: b.closure(fleettest.ClosureSpec{Name: "installed"}).Out,
		Install: tfhosts.InstallConsent{Requested: true}, Origin: tfhosts.Origin{Who: "test"},
		Settings: tfhosts.NodeSettings{Install: &tfhosts.Install{Command: fleettest.InstallCommand(b.log)}},
	}
	b.req.Node.NixosConf = b.req.Built
	return b
}

func (b *installBed) removeNixOS() {
	b.t.Helper()
	if err := b.host.RemoveNixOS(b.t.Context()); err != nil {
		b.t.Fatal(err)
	}
}

// phases returns the phases that the installer has begun since the last call.
func (b *installBed) phases() string {
	b.t.Helper()
	text, err := os.ReadFile(b.log)
	if err == nil {
		err = os.Remove(b.log)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		b.t.Fatal(err)
	}
	return strings.Join(strings.Fields(strings.ReplaceAll(string(text), "h1 ", "")), " ")
}

func (b *installBed) wantDeploy(req runner.Request, status tfhosts.Status, phases string) tfhosts.Verdict {
	b.t.Helper()
	v := b.deploy(req)
	if got := b.phases(); v.Status != status || got != phases || v.Failed() && (v.Hint == "" || v.NewPath != "") {
		b.t.Fatalf("got %+v after the phases %q, want %s after %q", v, got, status, phases)
	}
	return v
}

func TestInstallErasesNothingWithoutReason(t *testing.T) {
	t.Parallel()
	b := newInstallBed(t, fleettest.HostConfig{})
	b.row(t, "an installed NixOS", func(*testing.T) {
		b.shell("rm /etc/NIXOS")
		b.wantDeploy(b.req, tfhosts.Deployed, "")
		b.shell("echo VARIANT_ID=installer >>/etc/os-release")
		b.wantDeploy(b.req, tfhosts.Unchanged, "")
	})
	b.removeNixOS()
	b.shell("sed -i /VARIANT_ID/d /usr/lib/os-release")
	long, withdrawn := time.Now().Add(-time.Hour), false
	for _, c := range []struct {
		name, before, after string
		change              func(*runner.Request)
		want                tfhosts.Status
	}{
		{name: "a Debian server", change: func(r *runner.Request) { r.Install = tfhosts.InstallConsent{} }},
		{name: "a server that is older than the machine", change: func(r *runner.Request) {
			r.Install, r.Erased = tfhosts.InstallConsent{Created: time.Now()}, func() error { withdrawn = true; return nil }
		}},
		{
			name: "an installer as a rescue system", before: "echo VARIANT_ID=installer >>/etc/os-release", after: "sed -i /VARIANT_ID/d /usr/lib/os-release",
			change: func(r *runner.Request) { r.Install = tfhosts.InstallConsent{} },
		},
		{
			name: "a rescue system with NixOS below /mnt", before: "mkdir /mnt/etc; touch /mnt/etc/NIXOS", after: "rm -r /mnt/etc",
			change: func(r *runner.Request) { r.Install = tfhosts.InstallConsent{Created: long} },
		},
		{name: "an initrd", before: "touch /etc/initrd-release", after: "rm /etc/initrd-release"},
		{name: "an unknown system", before: "mv /usr/lib/os-release /root", after: "mv /root/os-release /usr/lib"},
		{name: "another host key", change: func(r *runner.Request) { r.Node.HostKey = strangersKey }, want: tfhosts.HostKeyChanged},
		{name: "a dry run", change: func(r *runner.Request) { r.Settings.Goal = "dry-activate" }},
		{name: "a missing installer", change: func(r *runner.Request) { r.Settings.Install = &tfhosts.Install{Command: []string{"./absent"}} }},
		{name: "another system than the planned one", change: func(r *runner.Request) {
			r.Node.NixosConf = b.closure(fleettest.ClosureSpec{Name: "edited"}).FlakeRef
		}},
		{name: "an unknown host on port 22", want: tfhosts.Unreachable, change: func(r *runner.Request) {
			r.Node.HostKey, r.Node.SSHOpts, r.Settings.Limits.Connect = "", `["Port=2222"]`, 3
		}},
	} {
		b.row(t, c.name, func(*testing.T) {
			req := b.req
			if c.change != nil {
				c.change(&req)
			}
			if c.want == "" {
				c.want = tfhosts.CheckRefused
			}
			b.shell(c.before)
			defer b.shell(c.after)
			b.wantDeploy(req, c.want, "")
		})
	}
	if !withdrawn {
		t.Error("the older server may be erased after its next reboot")
	}
}

// The image has another user and port than the node. The host key and the other keys are there before the first boot.
func TestInstallWithOwnCommand(t *testing.T) {
	t.Parallel()
	began := time.Now()
	b := newInstallBed(t, fleettest.HostConfig{Users: []fleettest.User{{Name: "debian", Sudo: fleettest.SudoNoPassword}, {Name: "deploy", Sudo: fleettest.SudoNoPassword}}})
	b.removeNixOS()
	b.shell("mv /root/.ssh /root/ssh; mv /home/deploy/.ssh /home/deploy/ssh")
	c := b.closure(fleettest.ClosureSpec{Name: "installed", Units: map[string]string{
		"first.service": "[Unit]\nBefore=ssh.service\n[Service]\nType=oneshot\nExecStart=/bin/cp /var/lib/keys/age /run/at-boot\n",
	}})
	conf := filepath.Join(t.TempDir(), "conf.nix")
	if err := os.WriteFile(conf, []byte(`{ config = { system.build.toplevel = import `+c.PlainFile+`;
		system.build.diskoScript = derivation { name = "disko"; system = builtins.currentSystem; builder = "/bin/sh"; args = [ "-c" "echo >$out" ]; };
		services.openssh.hostKeys = [ { type = "ed25519"; path = "/persist/ssh/key"; } ]; }; }`), 0o600); err != nil {
		t.Fatal(err)
	}
	key := func(name, path string) tfhosts.KeyFile {
		return tfhosts.KeyFile{Name: name, Content: []byte(name), Key: tfhosts.Key{Path: path, Owner: "deploy", Group: "root", Mode: "0400", When: tfhosts.KeyBefore}}
	}
	req := b.req
	req.Built, req.Node.NixosConf, req.Node.Username, req.Node.SSHOpts = c.Out, conf, "deploy", `["Port=2222"]`
	req.Install, req.Settings.Install.Username = tfhosts.InstallConsent{Created: began}, "debian"
	req.Settings.Install.Command = append([]string{"sh", "-ec", `test -s "$TF_HOSTS_DISKO"; exec "$@"`, "sh"}, req.Settings.Install.Command...)
	req.Keys = []tfhosts.KeyFile{key("age", "/var/lib/keys/age"), key("token", "/run/keys/token")}
	req.Settings.Health = []tfhosts.HealthCheck{{Name: "token", Command: []string{"test", "-s", "/run/keys/token"}}}
	if _, failed := runner.New(b.cfg).Meet(t.Context(), req); failed != nil {
		t.Fatalf("the first contact: %s", failed)
	}
	b.cfg.Fault = func(op string) error {
		if op == "install.reboot" {
			b.shell("mv /home/deploy/ssh /home/deploy/.ssh; rm -r /home/debian/.ssh; echo Port 2222 >/etc/ssh/sshd_config.d/00-port.conf")
		}
		return nil
	}
	v := b.wantDeploy(req, tfhosts.Installed, "kexec disko install")
	b.want(v, tfhosts.Installed, c.Out)
	const look = "cmp /persist/ssh/key /etc/ssh/ssh_host_ed25519_key && echo $(cat /run/at-boot; echo; stat -c %U,%a /var/lib/keys/age /run/keys/token /persist/ssh/key)"
	if got, want := b.shell(look), "age deploy,400 deploy,400 root,600"; got != want || len(v.Health) != 1 || v.NewPath != c.Out {
		t.Errorf("got %q and %+v, want %q and a health check", got, v, want)
	}
	seen := runner.New(b.cfg).Observe(t.Context(), req)
	if len(seen.History) != 1 || seen.History[0].Verdict != tfhosts.Installed || seen.History[0].System != c.Out {
		t.Errorf("history: %+v", seen.History)
	}
	b.wantDeploy(req, tfhosts.Unchanged, "")
}

// The installer's own options do not turn off the check of the host key.
func TestInstallerCannotReachAnotherHostKey(t *testing.T) {
	t.Parallel()
	b := newInstallBed(t, fleettest.HostConfig{})
	b.removeNixOS()
	b.req.Settings.Install.Command = []string{"sh", "-c", `ssh -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -i "$key_file" "root@$host" touch /root/$TF_HOSTS_INSTALL_PHASE`}
	b.cfg.Fault = func(op string) error {
		if op == "install.disko" {
			b.shell("rm /etc/ssh/ssh_host_ed25519_key*; ssh-keygen -q -N '' -t ed25519 -f /etc/ssh/ssh_host_ed25519_key; systemctl restart ssh")
		}
		return nil
	}
	b.wantDeploy(b.req, tfhosts.InstallFailed, "")
	b.shell("test -e /root/kexec && test ! -e /root/disko")
}

func TestInstallerEndsAtItsLimit(t *testing.T) {
	t.Parallel()
	b := newInstallBed(t, fleettest.HostConfig{})
	b.removeNixOS()
	lock := filepath.Join(t.TempDir(), "lock")
	b.req.Settings.Install.Command, b.req.Settings.Limits.Install = []string{"flock", lock, "sleep", "600"}, 1
	b.wantDeploy(b.req, tfhosts.InstallFailed, "")
	if out, err := exec.Command("flock", "--timeout", "60", lock, "true").CombinedOutput(); err != nil {
		t.Errorf("a process of the installer is left: %v %s", err, out)
	}
}

// Each run stops one step later. The disks are formatted once, and the permission to erase them ends with that.
func TestInstallContinuesAfterEachStep(t *testing.T) {
	t.Parallel()
	b := newInstallBed(t, fleettest.HostConfig{})
	b.removeNixOS()
	b.req.Install = tfhosts.InstallConsent{Created: time.Now().Add(-time.Hour)}
	b.req.Erased = func() error { b.req.Install = tfhosts.InstallConsent{}; return nil }
	for _, step := range [][2]string{
		{"install.kexec", ""}, {"install.disko", "kexec"}, {"install.keys", "kexec disko"}, {"install.system", ""}, {"install.reboot", "install"},
	} {
		b.failAt(step[0])
		b.wantDeploy(b.req, tfhosts.InstallFailed, step[1])
	}
	if !b.req.Install.Created.IsZero() {
		t.Error("a rescue system could be erased later")
	}
	// Even --install does not erase a finished installation. Its system boots, and the newer one follows.
	b.failAt()
	b.req.Install.Requested, b.req.Built = true, b.closure(fleettest.ClosureSpec{Name: "installed", Version: "2"}).Out
	b.want(b.wantDeploy(b.req, tfhosts.Deployed, ""), tfhosts.Deployed, b.req.Built)
}
