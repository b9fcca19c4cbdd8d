package provider

import (
	"archive/zip"
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// TestStepsOnAHost has the tests that need only one host.
func TestStepsOnAHost(t *testing.T) {
	t.Parallel()
	fleet := oneHost.borrow(t)
	h := fleet.Hosts[0]
	for name, run := range map[string]func(*testing.T, *fleettest.Fleet, *fleettest.Host){
		"secrets": secretsAreNowhere, "reads": readsOfAPlan, "guards": guardsOfAPlan, "replaced": replacedByItsDependent,
		"interrupt": interruptedAmidSteps, "import": importBlocks, "occupied": occupiedPlaces,
		"login": storedLogin, "ssh_config": aliasOfSSHConfig, "handler": editedHandler,
		"template": undefinedVariable, "git": movedBranch,
	} {
		t.Run(name, func(t *testing.T) { run(t, fleet, h) })
	}
}

// secretsAreNowhere checks that a write-only value is on the host where it belongs, and in no
// state, plan, output, log or process list. It is in the environment of the command that needs it,
// which root and the user of the command can read.
func secretsAreNowhere(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	const secret, other = "s3cr3t-of-the-token", "an0ther-s3cr3t"
	const keyOfHMAC = "a-key-that-must-not-show-anywhere"
	env := map[string]string{"CONN3X_HMAC_KEY": keyOfHMAC}
	d := newDeployer(t, fleet, RuntimeConfig{Getenv: func(name string) string { return env[name] }})
	// The watcher reads the command lines of the newest processes. It starts none, because that would keep a core busy.
	if err := h.WriteFile(t.Context(), "/srv/secrets/watch", `open OUT, ">/srv/secrets/seen";
undef $/;
until (-e "/srv/secrets/stop") {
	open LOAD, "/proc/loadavg" or die;
	$first = $last - 10;
	$last = (split " ", <LOAD>)[4];
	for ($first .. $last) {
		open COMMAND, "/proc/$_/cmdline" or next;
		$line = <COMMAND> =~ tr/\0/ /r;
		print OUT "$line\n" unless $seen{$line}++;
	}
	select undef, undef, undef, 0.002;
}
`, 0o755); err != nil {
		t.Fatal(err)
	}
	on(t, h, "systemd-run --quiet --unit=watch-secrets perl /srv/secrets/watch")
	d.write(`
variable "token" {
  type      = string
  ephemeral = true
  default   = null
}
resource "conn3x_file" "app__token" {
  for_each   = toset(["a", "b"])
  path       = "/srv/secrets/${each.key}"
  content_wo = var.token
  {ssh:web1}
}
resource "conn3x_command" "app__login" {
  command        = "cat >/srv/secrets/stdin; printf %s \"$TOKEN\" >/srv/secrets/environment"
  stdin_wo       = var.token
  environment_wo = var.token == null ? null : { TOKEN = var.token }
  {ssh:web1}
}
`)
	var said strings.Builder
	run := func(code int, token string, args ...string) string {
		t.Helper()
		saved := d.env
		d.env = append(append([]string{}, saved...), "TF_VAR_token="+token, "TF_LOG=TRACE")
		out := d.must(code, args...)
		d.env = saved
		said.WriteString(out)
		return out
	}
	run(2, secret, "plan", "-detailed-exitcode", "-out=first.plan")
	run(0, secret, "apply", "first.plan")
	run(0, secret, "show", "-json", "first.plan")
	if got := on(t, h, "cd /srv/secrets; cat a b stdin environment; stat -c %a a"); got != strings.Repeat(secret, 4)+"600\n" {
		t.Errorf("the host has %q", got)
	}
	all := d.attributes()
	key := hmacKey(keyOfHMAC)
	for _, name := range []string{"a", "b"} {
		a := all[`conn3x_file.app__token["`+name+`"]`]
		if want := key.mac("/srv/secrets/"+name, []byte(secret)); a["content_hmac"] != want || a["sha256"] != nil || a["content"] != nil || a["content_wo"] != nil || a["mode"] != "0600" {
			t.Errorf("stored of a secret file: %v, want content_hmac %s", a, want)
		}
	}
	run(0, secret, "plan", "-detailed-exitcode")
	// Changes of a secret are detected, in the configuration and by hand.
	run(2, other, "plan", "-detailed-exitcode", "-out=second.plan")
	on(t, h, "printf edited >/srv/secrets/b")
	run(2, secret, "plan", "-detailed-exitcode")
	run(0, secret, "apply", "-auto-approve")
	if got := on(t, h, "cat /srv/secrets/b"); got != secret {
		t.Errorf("the edited secret is %q", got)
	}
	// With another key, the state gets new HMACs, but the host does not change: the command does
	// not run again.
	env["CONN3X_HMAC_KEY"] = "rotated-" + keyOfHMAC
	on(t, h, "rm /srv/secrets/stdin")
	run(0, secret, "apply", "-auto-approve")
	on(t, h, "! test -e /srv/secrets/stdin")
	run(0, secret, "plan", "-detailed-exitcode")
	if got, want := d.attribute(`conn3x_file.app__token["a"]`, "content_hmac"), hmacKey("rotated-"+keyOfHMAC).mac("/srv/secrets/a", []byte(secret)); got != want {
		t.Errorf("after the rotation: %s, want %s", got, want)
	}
	// Without a key, stored values stay, with a warning, and a secret cannot be planned.
	env["CONN3X_HMAC_KEY"] = ""
	if out := run(1, secret, "plan"); !strings.Contains(out, "CONN3X_HMAC_KEY") {
		t.Errorf("without a key:\n%s", out)
	}
	env["CONN3X_HMAC_KEY"] = keyOfHMAC
	// If a variable is not set, the file must not become readable for everybody.
	if out := d.must(1, "plan"); !strings.Contains(out, "content_wo is not set") {
		t.Errorf("a secret that became null was planned:\n%s", out)
	}
	on(t, h, "touch /srv/secrets/stop")
	awaitOn(t, h, "! systemctl is-active --quiet watch-secrets")
	seen := on(t, h, "cat /srv/secrets/seen; journalctl --quiet --output=cat")
	if !strings.Contains(on(t, h, "cat /srv/secrets/seen"), "/bin/sh") {
		t.Error("the watcher saw no process")
	}
	places := map[string]string{"the host's processes and journal": seen, "output and TRACE log": said.String()}
	files, err := filepath.Glob(filepath.Join(d.dir, "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		if text, err := os.ReadFile(file); err == nil {
			places[file] = string(text) + unzipped(t, file)
		}
	}
	if len(places) < 6 {
		t.Errorf("only %d places were looked at", len(places))
	}
	for where, text := range places {
		for _, s := range []string{secret, other, keyOfHMAC} {
			if i := strings.Index(text, s); i >= 0 {
				t.Errorf("%s: contains %q: …%s…", where, s, text[max(0, i-200):min(len(text), i+50)])
			}
		}
	}
}

// unzipped returns the contents of a plan file, or nothing for another file.
func unzipped(t *testing.T, file string) string {
	t.Helper()
	r, err := zip.OpenReader(file)
	if err != nil {
		return ""
	}
	defer r.Close()
	var all bytes.Buffer
	for _, f := range r.File {
		part, err := f.Open()
		if err != nil {
			t.Fatal(err)
		}
		_, err = io.Copy(&all, part)
		if cerr := part.Close(); err != nil || cerr != nil {
			t.Fatal(err, cerr)
		}
	}
	return all.String()
}

// guardsOfAPlan checks that commands with "unless" are read in one round trip, although the
// state alone does not let them run.
func guardsOfAPlan(t *testing.T, fleet *fleettest.Fleet, _ *fleettest.Host) {
	d := newDeployer(t, fleet, RuntimeConfig{})
	const config = `
resource "conn3x_command" "web__guards" {
  for_each = toset([for i in range(12) : tostring(i)]) # more than OpenTofu reads at once
  command  = "mkdir -p /srv/guards"
  unless   = "test -d /srv/guards"
  {ssh:web1}
}
`
	d.write(config)
	d.apply()
	d.expectState()
	before := d.hosts.Conns.Trips()
	d.plan(false)
	if n := d.hosts.Conns.Trips() - before; n != 1 {
		t.Errorf("a plan of 12 guarded commands took %d round trips, want 1", n)
	}
	// A new process does not run the old check, but its command is planned anyway.
	d.renew()
	d.write(strings.Replace(config, "test -d", "test -e", 1))
	if out := d.plan(true); strings.Contains(out, "Warning") {
		t.Errorf("the plan after another check:\n%s", out)
	}
}

// readsOfAPlan checks that all reads of a host take one round trip, however its steps depend on
// each other.
func readsOfAPlan(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	d := newDeployer(t, fleet, RuntimeConfig{})
	d.write(`
resource "conn3x_file" "web__files" {
  for_each       = toset([for i in range(50) : tostring(i)])
  path           = "/srv/reads/${each.key}"
  content        = each.key
  directory_mode = "0755"
  {ssh:web1}
}
resource "conn3x_command" "web__made" {
  for_each   = toset(["a", "b"])
  command    = "touch /srv/reads/made"
  creates    = "/srv/reads/made"
  depends_on = [conn3x_file.web__files]
  {ssh:web1}
}
resource "conn3x_service" "web__ssh" {
  name       = "ssh"
  state      = "started"
  settle     = "0s"
  depends_on = [conn3x_command.web__made]
  {ssh:web1}
}
`)
	d.apply()
	d.expectState()
	before := d.hosts.Conns.Trips()
	d.plan(false)
	if n := d.hosts.Conns.Trips() - before; n != 1 {
		t.Errorf("a plan of 53 converged steps took %d round trips, want 1", n)
	}
	// A new walk reads again, and needs one more round trip for what has changed.
	on(t, h, "echo edited >/srv/reads/7; rm /srv/reads/made")
	before = d.hosts.Conns.Trips()
	if out := d.plan(true); !strings.Contains(out, "0 to add, 3 to change") {
		t.Errorf("the plan after an edit and a removal:\n%s", out)
	}
	if n := d.hosts.Conns.Trips() - before; n != 2 {
		t.Errorf("a plan that shows an edited file took %d round trips, want 2", n)
	}
	// The change discards what was read.
	d.apply()
	d.plan(false)
	// The plugin of a bare tofu does not know the state, so it combines the reads that arrive at
	// the same time. On a busy machine these are fewer, so the best of three plans counts.
	least := 53
	for try := 0; try < 3 && least > 30; try++ {
		d.renew()
		d.plan(false)
		least = min(least, d.hosts.Conns.Trips())
	}
	if least > 30 {
		t.Errorf("a plan without the state took %d round trips for 53 steps", least)
	}
}

// TestSlowRenamedWithoutMoved renames a step or the key of a host. The file that the apply wrote for the
// new name must not be removed with the old one.
func TestSlowRenamedWithoutMoved(t *testing.T) {
	t.Parallel()
	fleet := oneHost.borrow(t)
	d, h := newDeployer(t, fleet, RuntimeConfig{}), fleet.Hosts[0]
	config := `
resource "conn3x_file" "web__NAME" {
  for_each  = toset(["KEY"])
  path      = "/srv/renamed"
  content   = "VERSION\n"
  on_remove = "delete"
  {ssh:web1}
}
`
	for version, n := range [][2]string{{"one", "web1"}, {"two", "web1"}, {"two", "www1"}, {"three", "web1"}, {"one", "www1"}} {
		d.write(strings.NewReplacer("NAME", n[0], "KEY", n[1], "VERSION", fmt.Sprint(version)).Replace(config))
		d.apply()
		if got := on(t, h, "cat /srv/renamed 2>&1 || :"); got != fmt.Sprint(version)+"\n" {
			t.Fatalf("as %v: the file contains %q", n, got)
		}
		d.plan(false)
	}
	d.write(d.logins())
	d.apply()
	if got := on(t, h, "ls /srv/renamed 2>/dev/null || :"); got != "" {
		t.Error("the step is gone, and its file is still there")
	}
}

// replacedByItsDependent has a dependent with create_before_destroy, which also applies to the
// step. So the new instance writes before the old one is removed.
func replacedByItsDependent(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	d := newDeployer(t, fleet, RuntimeConfig{})
	config := `
resource "conn3x_file" "web__config" {
  path      = "/srv/replaced"
  content   = "PORT\n"
  on_remove = "delete"
  ssh {
    host             = "{addr:web1}"
    port             = PORT
    user             = "root"
    known_hosts_file = "` + d.dir + `/known_hosts_PORT"
    private_key_file = "` + fleet.KeyFile() + `"
  }
}
resource "terraform_data" "dependent" {
  triggers_replace = conn3x_file.web__config.revision
  lifecycle {
    create_before_destroy = true
  }
}
`
	// The port has another key than before, so it belongs to another host.
	other, err := os.ReadFile(fleet.KeyFile() + ".pub")
	if err != nil {
		t.Fatal(err)
	}
	for name, known := range map[string]string{
		"known_hosts_22": h.Addr() + " " + h.HostKey(), "known_hosts_2222": h.Addr() + " " + string(other) + "[" + h.Addr() + "]:2222 " + h.HostKey(),
	} {
		if err := os.WriteFile(filepath.Join(d.dir, name), []byte(known+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	d.write(strings.ReplaceAll(config, "PORT", "22"))
	d.apply()
	d.write(strings.ReplaceAll(config, "PORT", "2222"))
	out := d.apply()
	if !strings.Contains(out, "not removed") || !strings.Contains(out, "forces replacement") {
		t.Errorf("the output does not say that the old instance was not removed:\n%s", out)
	}
	if got := on(t, h, "cat /srv/replaced"); got != "2222\n" {
		t.Errorf("the file contains %q", got)
	}
	d.plan(false)
	d.apply("-destroy")
	if got := on(t, h, "ls /srv/replaced 2>/dev/null || :"); got != "" {
		t.Error("the file is still there")
	}
}

// interruptedAmidSteps interrupts an apply. Running steps are finished and stored, and no other
// step begins.
func interruptedAmidSteps(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	d := newDeployer(t, fleet, RuntimeConfig{})
	on(t, h, "mkdir -p /srv/interrupt; touch /srv/interrupt/gate")
	d.write(`
resource "conn3x_command" "web__steps" {
  for_each = toset([for i in range(40) : tostring(i)])
  command  = "echo >/srv/interrupt/begun-${each.key}; while [ -e /srv/interrupt/gate ]; do sleep 0.1; done; echo >/srv/interrupt/ended-${each.key}"
  {ssh:web1}
}
`)
	log, err := os.Create(filepath.Join(d.dir, "apply.log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	said := func() string {
		text, err := os.ReadFile(log.Name())
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	cmd := d.command("apply", "-auto-approve", "-no-color", "-parallelism=4")
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	awaitOn(t, h, "[ $(ls /srv/interrupt | grep -c begun) = 4 ]")
	if err := cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	// OpenTofu must have interrupted the provider before the steps end.
	for end := time.Now().Add(time.Minute); !strings.Contains(said(), "Interrupt received"); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("OpenTofu has not noticed the interrupt:\n%s", said())
		}
	}
	on(t, h, "rm /srv/interrupt/gate")
	if err := cmd.Wait(); err == nil {
		t.Error("an interrupted apply ended with 0")
	}
	counts := strings.Fields(on(t, h, "cd /srv/interrupt; ls | grep -c begun; ls | grep -c ended"))
	if counts[0] != "4" || counts[1] != "4" {
		t.Errorf("begun and ended: %v, want 4 of each\n%s", counts, said())
	}
	stored := d.attributes()
	for address, a := range stored {
		if a["exit_code"] != 0.0 || a["revision"] == nil {
			t.Errorf("%s is stored as %v", address, a)
		}
	}
	if len(stored) != 4 {
		t.Errorf("%d steps are stored, want the 4 that ran", len(stored))
	}
	if out := d.plan(true); !strings.Contains(out, "36 to add, 0 to change, 0 to destroy") {
		t.Errorf("the next plan:\n%s", out)
	}
}

func importBlocks(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	importEachType(t, newDeployer(t, fleet, RuntimeConfig{}), h)
}

// importEachType imports what is on a host with import blocks, and returns the ID for each type. Objects that
// match the configuration are imported without a change, so that no handler runs.
func importEachType(t *testing.T, d *deployer, h *fleettest.Host) map[string]string {
	on(t, h, `mkdir -p /srv/import; printf 'hello\n' >/srv/import/file; chmod 640 /srv/import/file; printf 'a=1\nb=2\n' >/srv/import/lines; printf '\377\0' >/srv/import/bytes
mkdir -m 750 /srv/import/folder; ln -s "no where" /srv/import/link
useradd --create-home --shell /bin/sh --groups adm imported; groupadd -g 4720 imported-group
install -d -m 700 -o imported /home/imported/.ssh; echo 'no-pty `+importedKey+` by hand' >/home/imported/.ssh/authorized_keys
ln -sfn /usr/share/zoneinfo/Etc/UTC /etc/localtime
mkdir -p /etc/apt/keyrings; printf '%s\n' '-----BEGIN PGP PUBLIC KEY BLOCK-----' key >/etc/apt/keyrings/conn3x-imported.asc
cat >/etc/apt/sources.list.d/imported.sources <<E
Types: deb
URIs: https://example.org/debian
Suites: trixie
Components: main
Signed-By: /etc/apt/keyrings/conn3x-imported.asc
E
printf '# Managed by tf-hosts.\n[Unit]\n\n[Service]\nType=oneshot\nUser=root\nExecStart=true\n' >/etc/systemd/system/imported.service
printf '# Managed by tf-hosts.\n[Unit]\n\n[Timer]\nOnCalendar=daily\nPersistent=false\n\n[Install]\nWantedBy=timers.target\n' >/etc/systemd/system/imported.timer
systemctl daemon-reload; systemctl enable --quiet --now imported.timer
printf '# Managed by tf-hosts.\nSHELL=/bin/sh\nPATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\n@yearly root true\n' | install -m 644 /dev/stdin /etc/cron.d/imported
`+newRepository("/srv/import/repo")+"git clone -q /srv/import/repo /srv/import/checkout")
	config := `
resource "conn3x_authorized_key" "adopted" {
  user = "imported"
  key  = "` + importedKey + ` ada"
  {ssh:web1}
}
resource "conn3x_group" "adopted" {
  name = "imported-group"
  gid  = 4720
  {ssh:web1}
}
resource "conn3x_hostname" "adopted" {
  name = "web1"
  {ssh:web1}
}
resource "conn3x_repository" "adopted" {
  name   = "imported"
  url    = "https://example.org/debian"
  key    = "-----BEGIN PGP PUBLIC KEY BLOCK-----\nkey\n"
  suites = ["trixie"]
  {ssh:web1}
}
resource "conn3x_timezone" "adopted" {
  name = "Etc/UTC"
  {ssh:web1}
}
resource "conn3x_file" "adopted" {
  path    = "/srv/import/file"
  content = "hello\n"
  mode    = "0640"
  group   = "root"
  {ssh:web1}
}
resource "conn3x_directory" "adopted" {
  path = "/srv/import/folder"
  mode = "0750"
  {ssh:web1}
}
resource "conn3x_link" "adopted" {
  path   = "/srv/import/link"
  target = "no where"
  {ssh:web1}
}
resource "conn3x_download" "adopted" {
  url    = "https://example.org/bytes"
  sha256 = "` + strings.Fields(on(t, h, "sha256sum /srv/import/bytes"))[0] + `"
  dest   = "/srv/import/bytes"
  {ssh:web1}
}
resource "conn3x_archive" "adopted" {
  src     = "/srv/import/none.tgz"
  dest    = "/srv/import"
  creates = "/srv/import/lines"
  {ssh:web1}
}
resource "conn3x_line" "adopted" {
  path   = "/srv/import/lines"
  line   = "b=2"
  regexp = "^b="
  {ssh:web1}
}
resource "conn3x_package" "adopted" {
  name    = "sudo"
  version = "` + strings.TrimSpace(on(t, h, "dpkg-query -W -f '${Version}' sudo | sed 's/[^0-9.].*//'")) + `"
  hold    = false
  {ssh:web1}
}
resource "conn3x_service" "adopted" {
  name    = "ssh.service"
  state   = "started"
  enabled = true
  {ssh:web1}
}
resource "conn3x_sysctl" "adopted" {
  name    = "kernel.pid_max"
  value   = "` + strings.TrimSpace(on(t, h, "cat /proc/sys/kernel/pid_max")) + `"
  persist = false
  {ssh:web1}
}
resource "conn3x_selinux_port" "adopted" {
  port   = "8081"
  setype = "http_port_t"
  {ssh:web1}
}
resource "conn3x_timer" "adopted" {
  name        = "imported"
  on_calendar = "daily"
  command     = "true"
  {ssh:web1}
}
resource "conn3x_cron" "adopted" {
  name     = "imported"
  schedule = "@yearly"
  command  = "true"
  {ssh:web1}
}
resource "conn3x_git" "adopted" {
  repo = "/srv/import/repo"
  dest = "/srv/import/checkout"
  {ssh:web1}
}
resource "conn3x_file" "bytes" {
  path           = "/srv/import/bytes"
  content_base64 = "/wA="
  validate       = "test -e %s"
  {ssh:web1}
}
resource "conn3x_user" "adopted" {
  name   = "imported"
  shell  = "/bin/sh"
  groups = ["adm"]
  {ssh:web1}
}
`
	ids := map[string]string{
		"file": "/srv/import/file", "line": "line:/srv/import/lines:" + lineHash(t, "^b="), "package": "package:sudo",
		"service": "service:ssh.service", "sysctl": "sysctl:kernel.pid_max", "timer": "timer:imported", "selinux_port": "selinux-port:8081/tcp", "user": "user:imported",
		"authorized_key": "authorized_key:imported:" + importedKey, "group": "group:imported-group", "hostname": "hostname", "timezone": "timezone",
		"repository": "repository:imported", "cron": "cron:imported", "git": "git:/srv/import/checkout",
		"directory": "directory:/srv/import/folder", "link": "link:/srv/import/link", "download": "download:/srv/import/bytes", "archive": "archive:/srv/import/lines",
	}
	blocks := "import {\nto = conn3x_file.bytes\nid = \"{addr:web1}:/srv/import/bytes\"\n}\n"
	for _, kind := range steps.Types() {
		switch id, ok := ids[kind.Name]; {
		case ok:
			blocks += fmt.Sprintf("import {\nto = conn3x_%s.adopted\nid = \"{addr:web1}:%s\"\n}\n", kind.Name, id)
		case !kind.Acts && kind.Name != "ufw_rule" && kind.Name != "firewalld": // TestSlowUFWRules and TestSlowFirewalld have them
			t.Errorf("no conn3x_%s is imported", kind.Name)
		}
	}
	d.write(config + blocks)
	if out := d.apply(); !strings.Contains(out, "20 imported, 0 added, 0 changed") {
		t.Errorf("import blocks:\n%s", out)
	}
	d.write(config)
	d.plan(false)
	if got := on(t, h, "stat -c '%a %n' /srv/import/file; cat /srv/import/file"); got != "640 /srv/import/file\nhello\n" {
		t.Errorf("the import changed the file: %q", got)
	}
	imported := d.attributes()["conn3x_file.adopted"]
	if imported["content"] != "hello\n" || imported["on_remove"] != "forget" || imported["owner"] != nil {
		t.Errorf("imported: %v", imported)
	}
	return ids
}

func TestSlowImportCommandForEachType(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleetConfig(fleettest.Tools, "web1")) // TestStepsOnAHost creates the same users
	d, h := newDeployer(t, fleet, RuntimeConfig{}), fleet.Hosts[0]
	ids := importEachType(t, d, h)
	forget := []string{"state", "rm"}
	for kind := range ids {
		forget = append(forget, "conn3x_"+kind+".adopted")
	}
	d.must(0, forget...)
	for kind, id := range ids {
		d.must(0, "import", "conn3x_"+kind+".adopted", "deploy@"+h.Addr()+":"+id)
	}
	d.plan(false)
	d.must(0, "state", "rm", "conn3x_file.adopted")
	for id, says := range map[string]string{
		h.Addr() + ":/srv/import/none": "non-existent",
		h.Addr() + ":service:ssh":      "does not name a file",
		"nowhere":                      "there is no colon",
		"127.0.0.1:1:/srv/import/file": "127.0.0.1:1",
	} {
		if out := d.must(1, "import", "conn3x_file.adopted", id); !strings.Contains(strings.Join(strings.Fields(strings.ReplaceAll(out, "│", " ")), " "), says) {
			t.Errorf("import of %q:\n%s\nwant %q", id, out, says)
		}
	}
}

const importedKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSpbCmmZhqK4BO7nP1"

// lineHash returns the end of the ID of a line that a regexp finds.
func lineHash(t *testing.T, regexp string) string {
	t.Helper()
	kind, err := steps.Lookup("line")
	if err != nil {
		t.Fatal(err)
	}
	id := kind.Subject(steps.Values{"path": "/", "regexp": regexp})
	return id[strings.LastIndexByte(id, ':')+1:]
}

// occupiedPlaces checks that the plan reports other things at the path of a file. Only a link is
// replaced.
func occupiedPlaces(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	d := newDeployer(t, fleet, RuntimeConfig{})
	d.write(`
resource "conn3x_file" "web__x" {
  path    = "/srv/occupied"
  content = "mine\n"
  {ssh:web1}
}
`)
	on(t, h, "mkdir /srv/occupied")
	if out := d.must(1, "apply", "-auto-approve"); !strings.Contains(out, "a directory") {
		t.Errorf("a directory at the path:\n%s", out)
	}
	if n := len(d.attributes()); n != 0 {
		t.Errorf("a step that failed to be made is stored: %d", n)
	}
	on(t, h, "rmdir /srv/occupied")
	d.apply()
	on(t, h, "rm /srv/occupied; ln -s /dev/null /srv/occupied")
	if out := d.plan(true); !strings.Contains(out, "is now a symbolic link") {
		t.Errorf("a link at the path:\n%s", out)
	}
	d.apply()
	on(t, h, "test -c /dev/null; test ! -L /srv/occupied; grep -q mine /srv/occupied")
}

// undefinedVariable uses a template with a variable that is not set. The plan must fail, instead of
// leaving a gap in the file (ansible 30479, 2654).
func undefinedVariable(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	d := newDeployer(t, fleet, RuntimeConfig{})
	if err := os.WriteFile(filepath.Join(d.dir, "motd.tftpl"), []byte("Welcome to ${place}, ${name}.\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	d.write(`
resource "conn3x_file" "web__motd" {
  path    = "/srv/template"
  content = templatefile("motd.tftpl", { place = "web1" })
  {ssh:web1}
}
`)
	if out := d.must(1, "apply", "-auto-approve"); !strings.Contains(out, `"name"`) {
		t.Errorf("the error does not name the variable:\n%s", out)
	}
	on(t, h, "test ! -e /srv/template")
}

// storedLogin checks the logins. A refresh and a removal use the stored user, with the key that the
// configuration has for the host. An apply uses the login of the configuration. A new login is
// recorded without a connection.
func storedLogin(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	d := newDeployer(t, fleet, RuntimeConfig{})
	config := `
resource "conn3x_file" "web__login" {
  path      = "/srv/login"
  content   = "CONTENT\n"
  on_remove = "delete"
  ssh {
    host             = "{addr:web1}"
    user             = "USER"
    become           = BECOME
    private_key_file = "` + fleet.KeyFile() + `"
  }
}
`
	write := func(user, become, content string) {
		d.write(strings.NewReplacer("USER", user, "BECOME", become, "CONTENT", content).Replace(config))
	}
	write("deploy", "true", "one")
	d.apply()
	// The refresh uses the stored login, and never nobody-there.
	write("nobody-there", "true", "one")
	if out := d.plan(true); !strings.Contains(out, `"deploy" -> "nobody-there"`) || strings.Contains(out, "Warning: host") || strings.Contains(out, "revision") {
		t.Errorf("the plan of another login:\n%s", out)
	}
	d.apply()
	d.renew()
	d.must(1, "plan") // the host refuses it
	d.renew()
	// The apply uses the login of the configuration.
	write("root", "false", "two")
	d.apply()
	if got := on(t, h, "cat /srv/login"); got != "two\n" {
		t.Errorf("the file contains %q", got)
	}
	// The key is only in the state, so the plan of a removal fails.
	d.write("")
	d.renew()
	d.must(1, "plan")
	if got := on(t, h, "cat /srv/login"); got != "two\n" || len(d.attributes()) != 1 {
		t.Errorf("after a removal that failed, the file contains %q, and the state %v", got, d.attributes())
	}
	d.write(d.logins())
	d.apply()
	if got := on(t, h, "ls /srv/login 2>/dev/null || :"); got != "" {
		t.Error("the file is still there")
	}
}

// aliasOfSSHConfig uses an alias of ssh_config_file as the host. The state has the path of that
// file, and each run reads the file again.
func aliasOfSSHConfig(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	d := newDeployer(t, fleet, RuntimeConfig{})
	file := filepath.Join(d.dir, "ssh_config")
	sshConfig := func(more string) {
		t.Helper()
		if err := os.WriteFile(file, []byte("Host web\n  HostName "+h.Addr()+"\n  IdentityFile "+fleet.KeyFile()+"\n"+more), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	sshConfig("  User root\n")
	d.write(`
resource "conn3x_file" "web__alias" {
  path    = "/srv/alias"
  content = "alias\n"
  ssh {
    host            = "web"
    ssh_config_file = "` + file + `"
  }
}
`)
	d.apply()
	if got := on(t, h, "cat /srv/alias"); got != "alias\n" {
		t.Errorf("the file contains %q", got)
	}
	stored := d.attributes()["conn3x_file.web__alias"]
	ssh := stored["ssh"].(map[string]any)
	if stored["id"] != "web:/srv/alias" || ssh["host"] != "web" || ssh["ssh_config_file"] != file || ssh["user"] != nil || ssh["port"] != nil || ssh["private_key_file"] != nil {
		t.Errorf("stored: id %v, ssh %v", stored["id"], ssh)
	}
	d.plan(false)
	sshConfig("  User root\n  Port 2222\n")
	on(t, h, "echo edited >/srv/alias")
	d.renew()
	if out := d.plan(true); strings.Contains(out, "forces replacement") {
		t.Errorf("another port of the file replaces the step:\n%s", out)
	}
	if got := on(t, h, "ss -Htn state established sport = :2222 | wc -l"); got == "0\n" {
		t.Error("the port that the file names now is not the one that is connected to")
	}
	d.apply()
	if got := on(t, h, "cat /srv/alias"); got != "alias\n" {
		t.Errorf("the file contains %q", got)
	}
}

// editedHandler changes the name and the action of a handler. This is recorded and runs nothing,
// and the ID follows the name.
func editedHandler(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	d := newDeployer(t, fleet, RuntimeConfig{})
	for _, unit := range []string{"first", "second"} {
		on(t, h, "mkdir -p /srv/handler; cat >/etc/systemd/system/"+unit+".service <<E\n[Service]\nExecStartPre=/bin/sh -c 'echo "+unit+" >>/srv/handler/ran'\nExecStart=sleep infinity\nExecReload=/bin/sh -c 'echo reloaded >>/srv/handler/ran'\nE\nsystemctl daemon-reload")
	}
	config := `
resource "conn3x_service_action" "web__act" {
  name     = "UNIT"
  action   = "ACTION"
  settle   = "0s"
  triggers = ["TRIGGER"]
  {ssh:web1}
}
`
	const address = "conn3x_service_action.web__act"
	revision := ""
	for _, row := range []struct{ unit, action, trigger, planned, ran string }{
		{"first", "restart", "1", "1 added, 0 changed, 0 destroyed", "first\n"},
		{"second", "restart", "1", "0 added, 1 changed, 0 destroyed", "first\n"},
		{"second", "reload", "1", "0 added, 1 changed, 0 destroyed", "first\n"},
		{"second", "restart", "2", "1 added, 0 changed, 1 destroyed", "first\nsecond\n"},
	} {
		d.write(strings.NewReplacer("UNIT", row.unit, "ACTION", row.action, "TRIGGER", row.trigger).Replace(config))
		if out := d.apply(); !strings.Contains(out, row.planned) {
			t.Errorf("%v:\n%s", row, out)
		}
		if got := on(t, h, "cat /srv/handler/ran"); got != row.ran {
			t.Errorf("%v: ran %q", row, got)
		}
		if is := d.attribute(address, attrRevision); (is != revision) != strings.HasPrefix(row.planned, "1 added") {
			t.Errorf("%v: the revision was %q, and is %q", row, revision, is)
		} else {
			revision = is
		}
		if want := h.Addr() + ":service-action:" + row.unit + ".service"; d.attribute(address, "id") != want {
			t.Errorf("%v: the id is %s, want %s", row, d.attribute(address, "id"), want)
		}
	}
	// A refresh does not read handlers.
	on(t, h, "systemctl stop second")
	d.plan(false)
}
