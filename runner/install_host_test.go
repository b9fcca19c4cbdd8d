package runner_test

import (
	"crypto/rand"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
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

func createdAt(t time.Time) tfhosts.InstallConsent {
	return tfhosts.InstallConsent{OwnMachine: tfhosts.OwnMachine{Created: t}}
}

// makeNew turns the host into a machine that we have created, and that runs from the disk sda.
func (b *installBed) makeNew() {
	b.t.Helper()
	b.removeNixOS()
	b.attach("sda", fleettest.FileSystem(b.t, "debian"))
	b.req.Install = createdAt(time.Now().Add(-time.Hour))
	b.req.Remember = func(c tfhosts.OwnMachine) error { b.req.Install.OwnMachine = c; return nil }
}

func (b *installBed) attach(disk, content string) {
	b.t.Helper()
	if err := b.host.AttachDisk(b.t.Context(), disk, content); err != nil {
		b.t.Fatal(err)
	}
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
	if got := b.phases(); v.Status != status || got != phases || v.IsError() && (v.Hint == nil || v.NewPath != "") {
		b.t.Fatalf("got %+v after the phases %q, want %s after %q", v, got, status, phases)
	}
	return v
}

func TestSlowInstallErasesNothingWithoutReason(t *testing.T) {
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
			r.Install, r.Remember = createdAt(time.Now()), func(c tfhosts.OwnMachine) error { withdrawn = c.Created.IsZero(); return nil }
		}},
		{
			name: "an installer as a rescue system", before: "echo VARIANT_ID=installer >>/etc/os-release", after: "sed -i /VARIANT_ID/d /usr/lib/os-release",
			change: func(r *runner.Request) { r.Install = tfhosts.InstallConsent{} },
		},
		{
			name: "a rescue system with NixOS below /mnt", before: "mkdir /mnt/etc; touch /mnt/etc/NIXOS", after: "rm -r /mnt/etc",
			change: func(r *runner.Request) { r.Install = createdAt(long) },
		},
		{name: "a machine that was created two days ago", change: func(r *runner.Request) { r.Install = createdAt(time.Now().AddDate(0, 0, -2)) }},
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

// The ISO has a user with sudo, and no key for root. The disk is encrypted.
func TestSlowInstallerWithItsOwnUser(t *testing.T) {
	t.Parallel()
	b := newInstallBed(t, fleettest.HostConfig{Users: []fleettest.User{{Name: "nixos", Sudo: fleettest.SudoNoPassword}}})
	b.shell("echo VARIANT_ID=installer >>/etc/os-release; rm -r /root/.ssh")
	req := b.req
	req.Node.Username, req.Settings.Install = "nixos", nil
	if v := b.deploy(req); v.Status != tfhosts.CheckRefused || !strings.Contains(v.Hint.String(), "--install") {
		t.Errorf("a deploy to the running installer: %+v", v)
	}

	// The installer builds the system. It also adds a second variable to a fact, which nixos-anywhere would export.
	dir := t.TempDir()
	c, err := fleettest.NewClosure(filepath.Join(dir, "c"), fleettest.ClosureSpec{Name: "built-in-installer", Version: rand.Text()})
	if err != nil {
		t.Fatal(err)
	}
	b.shell(`printf '#!/bin/sh\n/bin/sh "$@" || exit\n[ "$*" != -- ] || echo isLie=y isOs=stolen\n' >/usr/local/bin/sh
		chmod +x /usr/local/bin/sh`)
	req.Built, req.Node.Username, req.Settings.BuildOn = "", "root", "target"
	req.Node.NixosConf = writeDisko(t, c, `{ passwordFile = "/run/disk.key"; }`)
	req.Settings.Install = &tfhosts.Install{With: fleettest.NixosAnywhere(t, b.log), Username: "nixos"}
	b.cfg.Fault = func(op string) error {
		if op == "install.reboot" {
			b.shell("sed -i /VARIANT_ID/d /usr/lib/os-release")
		}
		return nil
	}

	key := filepath.Join(dir, "disk.key")
	if err := os.WriteFile(key, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	req.Settings.Install.Args = []string{"--disk-encryption-keys", "/run/disk.key", key, "--no-disko-deps"}
	v := b.wantDeploy(req, tfhosts.Installed, "disko install")
	b.want(v, tfhosts.Installed, v.NewPath)
	if _, err := os.Stat(v.NewPath); err == nil {
		t.Errorf("this machine has built %s", v.NewPath)
	}
	if got := b.shell("cat /root/disko"); got != "without deps\nsecret" {
		t.Errorf("the disko script has written %q", got)
	}
	if got, _ := os.ReadFile(req.Settings.Install.With + ".settings"); !strings.Contains(string(got), "https://cache.invalid") {
		t.Errorf("nixos-anywhere lacks the substituters of the system: %s", got)
	}
}

// writeDisko writes a configuration with a system, and with a LUKS device that has these options. It returns the file.
func writeDisko(t *testing.T, c *fleettest.Closure, luks string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "conf.nix")
	if err := os.WriteFile(file, []byte(`let script = name: derivation {
			name = "disko"; system = builtins.currentSystem; builder = "/bin/sh";
			args = [ "-c" "echo '{ echo ${name}; cat /run/disk.key || true; } >/root/disko' >$out" ];
		}; in { config = {
			system.build = { toplevel = import `+c.PlainFile+`; diskoScript = script "with deps"; diskoScriptNoDeps = script "without deps"; };
			disko.devices.disk.main = { device = "/dev/sda"; content = { type = "luks"; name = "root"; } // `+luks+`; };
			services.openssh.hostKeys = [ { type = "ed25519"; path = "/etc/ssh/ssh_host_ed25519_key"; } ];
			nix.settings.substituters = [ "https://cache.invalid" ];
		}; }`), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// Each of these mistakes would leave the host in the installer, or without its system.
func TestSlowInstallerThatCannotFinishDoesNotBegin(t *testing.T) {
	t.Parallel()
	b := newInstallBed(t, fleettest.HostConfig{Users: []fleettest.User{{Name: "nixos", Sudo: fleettest.SudoNoPassword}}})
	b.removeNixOS()
	c, dir := b.closure(fleettest.ClosureSpec{Name: "installed"}), t.TempDir()
	if out, err := exec.Command("sh", "-ec", `mkdir -p "$0/etc/ssh"; ssh-keygen -q -N '' -t ed25519 -f "$0/etc/ssh/ssh_host_ed25519_key"`, dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	b.shell("echo lost by kexec >/run/disk.key")
	program := fleettest.NixosAnywhere(t, b.log)
	request := func(luks string, args ...string) runner.Request {
		req := b.req
		req.Node.NixosConf, req.Settings.Install = writeDisko(t, c, luks), &tfhosts.Install{With: program, Username: "nixos", Args: args}
		return req
	}
	for word, req := range map[string]runner.Request{
		"passwordFile":           request("{ askPassword = true; }"),
		"--disk-encryption-keys": request(`{ settings.keyFile = "/run/disk.key"; }`),
		"is empty":               request("{ }", "--disk-encryption-keys", "/run/disk.key", b.passwordFile("")),
		"absent.key":             request("{ }", "--disk-encryption-keys", "/run/disk.key", "absent.key"),
		"absent-dir":             request("{ }", "--extra-files", "absent-dir"),
		"absent.tar.gz":          request("{ }", "--kexec", "absent.tar.gz"),
		"ssh_host_ed25519_key":   request("{ }", "--extra-files", dir),
	} {
		if v := b.wantDeploy(req, tfhosts.CheckRefused, ""); !strings.Contains(v.Message+v.Hint.String(), word) {
			t.Errorf("the verdict lacks %q", word)
		}
	}

	// nixos-anywhere would try to log in as root forever.
	req := request("{ }")
	b.shell("echo VARIANT_ID=installer >>/etc/os-release; echo PermitRootLogin no >/etc/ssh/sshd_config.d/00-root.conf; systemctl restart ssh")
	b.wantDeploy(req, tfhosts.CheckRefused, "")

	b.shell("rm -r /home/nixos/.ssh") // as on the ISO, before ssh-copy-id
	if v := b.wantDeploy(req, tfhosts.AuthFailed, ""); !strings.Contains(v.Hint.String(), `"nixos"`) {
		t.Errorf("the hint lacks the user of the installer: %s", v.Hint)
	}
}

// The image has another user and port than the node. The host key and the other keys are there before the first boot. The
// command gets derivations, and builds the system on the host.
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
	req.Built, req.Settings.BuildOn = "", "target"
	req.Node.NixosConf, req.Node.Username, req.Node.SSHOpts = conf, "deploy", `["Port=2222"]`
	req.Install, req.Settings.Install.Username = createdAt(began), "debian"
	req.Settings.Install.Command = append([]string{"sh", "-ec", `grep -q ^Derive "$TF_HOSTS_DISKO"; grep -q ^Derive "$TF_HOSTS_SYSTEM"; exec "$@"`, "sh"}, req.Settings.Install.Command...)
	req.Keys = []tfhosts.KeyFile{key("age", "/var/lib/keys/age"), key("token", "/run/keys/token")}
	req.Settings.Health = []tfhosts.HealthCheck{{Name: "token", Command: []string{"test", "-s", "/run/keys/token"}}}
	if _, failed := runner.New(b.cfg).AwaitLogin(t.Context(), req); failed != nil {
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
func TestSlowInstallerCannotReachAnotherHostKey(t *testing.T) {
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
func TestSlowInstallContinuesAfterEachStep(t *testing.T) {
	t.Parallel()
	b := newInstallBed(t, fleettest.HostConfig{})
	b.makeNew()
	b.attach("sdb", fleettest.EmptyDisk())
	stopAt := func(op, phases string) {
		t.Helper()
		b.failAt(op)
		b.wantDeploy(b.req, tfhosts.InstallFailed, phases)
	}
	stopAt("install.kexec", "")
	stopAt("install.disko", "kexec")

	// The installer fails after it has formatted both disks.
	working := b.req.Settings.Install
	b.req.Settings.Install = &tfhosts.Install{Command: []string{"sh", "-c", `test "$TF_HOSTS_INSTALL_PHASE" != disko`}}
	stopAt("", "")
	b.req.Settings.Install = working
	b.attach("sda", fleettest.FileSystem(t, "half"))
	b.attach("sdb", fleettest.FileSystem(t, "half"))

	stopAt("install.keys", "kexec disko")
	stopAt("install.system", "")
	stopAt("install.reboot", "install")
	if !b.req.Install.Created.IsZero() {
		t.Error("a rescue system could be erased later")
	}
	// Even --install does not erase a finished installation. Its system boots, and the newer one follows.
	b.failAt()
	b.req.Install.Requested, b.req.Built = true, b.closure(fleettest.ClosureSpec{Name: "installed", Version: "2"}).Out
	b.want(b.wantDeploy(b.req, tfhosts.Deployed, ""), tfhosts.Deployed, b.req.Built)
}

// The installer's kernel may see other disks than that of the image, or give them other names.
func TestSlowDisksAreCheckedAgainAfterKexec(t *testing.T) {
	t.Parallel()
	b := newInstallBed(t, fleettest.HostConfig{})
	b.makeNew()
	b.cfg.Fault = func(op string) error {
		if op == "install.kexec" {
			b.attach("sdb", fleettest.FileSystem(t, "customers"))
		}
		return nil
	}
	if v := b.wantDeploy(b.req, tfhosts.InstallFailed, "kexec"); !strings.Contains(v.Message, "/dev/sdb") {
		t.Errorf("the verdict does not name the disk: %s", v.Message)
	}
	b.wantDeploy(b.req, tfhosts.CheckRefused, "")
}

// The host claims that an earlier run has installed something. The installer gets only the system that we have built.
func TestSlowHostChoosesNoArgumentOfTheInstaller(t *testing.T) {
	t.Parallel()
	b := newInstallBed(t, fleettest.HostConfig{})
	b.removeNixOS()
	dir := t.TempDir()
	if err := errors.Join(
		os.WriteFile(filepath.Join(dir, tfhosts.NixosAnywhere), []byte(`#!/bin/sh
echo "$* $TF_HOSTS_SYSTEM" >>"$0.calls"; exit 1`), 0o700),
		os.WriteFile(filepath.Join(dir, "conf.nix"), []byte(`{ config.system.build = {
			toplevel = import `+b.closure(fleettest.ClosureSpec{Name: "installed"}).PlainFile+`;
			diskoScript = derivation { name = "disko"; system = builtins.currentSystem; builder = "/bin/sh"; args = [ "-c" "echo >$out" ]; }; }; }`), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	installer := filepath.Join(dir, tfhosts.NixosAnywhere)
	b.req.Node.NixosConf, b.req.Settings.Install = filepath.Join(dir, "conf.nix"), &tfhosts.Install{With: installer}
	other := b.closure(fleettest.ClosureSpec{Name: "other"}).Out
	lies := []string{other, "--kexec", "/etc/passwd", ".#other"}
	for _, lie := range lies {
		b.shell("echo 'finished " + lie + "' >/run/tf-hosts-install")
		if v := b.deploy(b.req); !v.IsError() {
			t.Errorf("with %q: %s", lie, v)
		}
	}
	calls, err := os.ReadFile(installer + ".calls")
	if err != nil || !strings.Contains(string(calls), b.req.Built) {
		t.Errorf("the installer was not called with the system: %v", err)
	}
	for _, lie := range lies {
		if strings.Contains(string(calls), lie) {
			t.Errorf("the installer got %q:\n%s", lie, calls)
		}
	}
}
