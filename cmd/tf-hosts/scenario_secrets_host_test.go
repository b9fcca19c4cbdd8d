package main

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// processes collects the command lines of every process of this machine until stop
// is closed, and the environments of those that the program starts below dir:
// OpenTofu, and what OpenTofu starts.
func processes(dir string, stop <-chan struct{}) map[string]string {
	seen, since := map[string]string{}, map[string]time.Time{}
	hasEnvironment := map[string]string{} // by process: the command line for which it was read
	self, _ := os.Executable()            // "" matches no process
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		procs, err := processDirs()
		if err != nil {
			return seen
		}
		now, before := time.Now(), since
		since = make(map[string]time.Time, len(procs))
		for _, proc := range procs {
			since[proc] = now
			if first, ok := before[proc]; ok {
				since[proc] = first
			}
			if now.Sub(since[proc]) > 10*time.Second { // it has started its last program
				continue
			}
			b, err := os.ReadFile(filepath.Join(proc, "cmdline"))
			if err != nil || len(b) == 0 {
				continue
			}
			argv := strings.ReplaceAll(string(b), "\x00", " ")
			seen["argv "+argv] = argv
			if hasEnvironment[proc] == argv {
				continue
			}
			exe, err := os.Readlink(filepath.Join(proc, "exe"))
			cwd, cerr := os.Readlink(filepath.Join(proc, "cwd"))
			if err != nil || cerr != nil || exe == self || !strings.HasPrefix(cwd, filepath.Join(dir, "work")) && cwd != filepath.Join(dir, "circuits") {
				continue
			}
			if environ, err := os.ReadFile(filepath.Join(proc, "environ")); err == nil {
				seen["environment of "+argv], hasEnvironment[proc] = string(environ), argv
			}
		}
		select {
		case <-stop:
			return seen
		case <-tick.C:
		}
	}
}

// processDirs returns the directory of each process. It is much cheaper than filepath.Glob.
func processDirs() (dirs []string, err error) {
	proc, err := os.Open("/proc")
	if err != nil {
		return nil, err
	}
	defer proc.Close()
	names, err := proc.Readdirnames(0)
	for _, name := range names {
		if '0' <= name[0] && name[0] <= '9' {
			dirs = append(dirs, "/proc/"+name)
		}
	}
	return dirs, err
}

// marks has the secrets of the circuit below, by their names in it.
var marks = map[string]string{
	"content": "MARK-of-content-wo", "hash": "MARKofpasswordhashwo", "environment": "MARK-of-environment-wo", "stdin": "MARK-of-stdin-wo",
	"header": "MARK-of-headers-wo", "password": "MARK-of-password-wo",
}

const (
	sudoMark = "MARK-of-the-sudo-password"
	hmacMark = "MARK-of-the-hmac-key-with-32-bytes"
	// sensitiveMark is not ephemeral, so OpenTofu writes it into each plan.
	sensitiveMark = "MARK-of-a-sensitive-variable"
)

// secretSteps has a step of every type, and every write-only argument. In the middle, sudo
// stops asking for the password; the file with a source is written by a new sudo.
const secretSteps = `
variable "marks" {
  type      = map(string)
  ephemeral = true
}
variable "sensitive" {
  sensitive = true
}
circuit "secrets" {
  hosts = {
    web1 = "{web1}"
  }
  ssh {
    user                 = "deploy"
    private_key_file     = "{key}"
    become               = true
    become_password_file = "{dir}/sudo"
  }
  step "file" {
    notify = ["again"]
    file {
      path       = "/srv/secret"
      content_wo = var.marks.content
    }
  }
  step "template" {
    template {
      destination = "/srv/template"
      source      = "secret.tmpl"
      write_only  = true
      vars        = { word = var.marks.content }
    }
  }
  step "user" {
    user {
      name             = "ada"
      password_hash_wo = "$6$saltsalt$${var.marks.hash}"
    }
  }
  step "password" {
    user {
      name        = "grace"
      password_wo = var.marks.password
    }
  }
  step "sudo_asks_no_more" {
    command {
      command = "echo 'deploy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/free"
    }
  }
  step "source" {
    file {
      path   = "/srv/source"
      source = "secret.tmpl"
    }
  }
  step "sudo_asks_again" {
    command {
      command = "rm /etc/sudoers.d/free"
    }
  }
  step "command" {
    command {
      command        = "test -n \"$TOKEN\" && cat >/dev/null"
      environment_wo = { TOKEN = var.marks.environment, OTHER = var.sensitive }
      stdin_wo       = var.marks.stdin
    }
  }
  step "download" {
    download {
      url        = "{server}"
      sha256     = "{sha256}"
      dest       = "/srv/new/download"
      headers_wo = { Private-Token = var.marks.header }
    }
  }
  step "archive" {
    archive {
      src     = "/srv/new/download"
      dest    = "/srv/new"
      creates = "/srv/new/download"
    }
  }
  step "directory" {
    directory {
      path = "/srv/new/directory"
    }
  }
  step "link" {
    link {
      path   = "/srv/new/link"
      target = "directory"
    }
  }
  step "line" {
    line {
      path   = "/srv/lines"
      line   = "a"
      create = true
    }
  }
  step "package" {
    package {
      name = "sudo"
    }
  }
  step "sysctl" {
    sysctl {
      name  = "net.ipv4.ip_forward"
      value = "0"
    }
  }
  step "firewall" {
    ufw {
      action = "allow"
      port   = "22/tcp"
    }
  }
  step "firewalld_runs" {
    service {
      name  = "firewalld"
      state = "started"
    }
  }
  step "firewalld" {
    firewalld {
      service = "https"
    }
  }
  step "selinux" {
    selinux_port {
      port   = "8081"
      setype = "http_port_t"
    }
  }
  step "timer" {
    timer {
      name        = "nightly"
      on_calendar = "daily"
      command     = "true"
    }
  }
  step "cron" {
    cron {
      name     = "yearly"
      schedule = "@yearly"
      command  = "true"
    }
  }
  step "git" {
    git {
      repo = "/srv/repo"
      dest = "/srv/new/checkout"
    }
  }
  step "group" {
    group {
      name = "staff2"
    }
  }
  step "key" {
    authorized_key {
      user = "ada"
      key  = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJTaER85pdAFR8TXqYa2wUew/uTx5oYNTuquIQk/O1pG ada"
    }
  }
  step "repository" {
    repository {
      name   = "example"
      url    = "https://example.org/debian"
      key    = "-----BEGIN PGP PUBLIC KEY BLOCK-----\nkey\n"
      suites = ["trixie"]
    }
  }
  step "hostname" {
    hostname {
      name = "web1"
    }
  }
  step "timezone" {
    timezone {
      name = "Etc/UTC"
    }
  }
  step "port" {
    wait_for {
      port = 22
    }
  }
  step "boot" {
    reboot {
      only_if_required = true
    }
  }
  step "service" {
    service {
      name  = "systemd-journald"
      state = "started"
    }
  }
  handler "again" {
    service {
      name   = "systemd-journald"
      action = "restart"
    }
  }
}
`

// onHosts searches a host for the secrets, outside of the files that steps manage.
// /etc/shadow and the server's users are where their secrets belong.
const onHosts = `journalctl --no-pager -o export 2>/dev/null | grep -aF -e MARK-of -e MARKof -e "$0" | head -c 2000
grep -raFl -e MARK-of -e MARKof -e "$0" /etc /home /opt /root /run /srv /tmp /var --exclude=shadow --exclude=shadow- --exclude=tf-hosts-users.json |
grep -vx -e /srv/secret -e /srv/template -e /srv/passed || :`

// TestSlowKeysAndPasswordsLeak searches for secrets after every verb and every type of
// step: in command lines, environments of child processes, output, the working
// directory, plan files, the state, and on the hosts. The relay lets nobody else in.
func TestSlowKeysAndPasswordsLeak(t *testing.T) {
	t.Parallel()
	st := buildStage(t)
	deploy := []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoPassword, Password: sudoMark}}
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{
		{Name: "state"}, {Name: "app1", Users: deploy}, {Name: "web1", NetAdmin: true, Image: fleettest.Firewalls, Users: deploy},
	}})
	web := fleet.Hosts[2]
	if _, err := web.Shell(t.Context(), "git init -q /srv/repo && git -C /srv/repo -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m a"); err != nil {
		t.Fatal(err)
	}
	s := newSelfRig(t, st, fleet, fleet.Hosts[:2])
	s.version("1")
	s.system("prod.app1", fleettest.ClosureSpec{Version: "1", Behaviour: map[string]fleettest.Behaviour{"activate": {SleepSeconds: 3}}})
	s.writeFile("sudo", sudoMark+"\n")
	s.nodes["prod.app1"]["username"] = "deploy"
	s.nodes["prod.app1"]["runner"] = map[string]any{"become_password_file": "sudo"}
	// A shell that takes the sudo password for a command runs this program.
	for _, h := range fleet.Hosts[1:] {
		if err := h.WriteFile(t.Context(), "/usr/local/sbin/"+sudoMark, "#!/bin/sh\necho \"$0\" >>/srv/password-was-run\n", 0o755); err != nil {
			t.Fatal(err)
		}
	}

	stop := make(chan struct{})
	var seen map[string]string
	var wg sync.WaitGroup
	wg.Add(1)
	go func() {
		defer wg.Done()
		seen = processes(s.dir, stop)
	}()
	noisy := s.with("BOOTSTRAP=1", "TF_LOG=TRACE")
	cmd, stdout, _ := noisy.command("apply", "--verbose")
	stderr := &watched{}
	cmd.Stderr = stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Minute, "the activation", func() bool { return strings.Contains(stderr.String(), "prod.app1: activate.wait") })
	run := s.stateFile("ledger.json").Get("run")
	token := run.Get("password").Str
	if token == "" {
		t.Fatal("the ledger does not name the relay's token")
	}
	relayLetsNobodyIn(t, int(run.Get("port").Int()), run.Get("username").Str)
	for _, path := range []string{s.folder(), filepath.Join(s.folder(), "ledger.json")} {
		nobody := exec.Command("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "cat", path)
		if out, err := nobody.CombinedOutput(); err == nil || !strings.Contains(string(out), "Permission denied") {
			t.Errorf("another user reads %q: %s, %v", path, out, err)
		}
	}
	wantExit(t, 0, cmd, stderr)
	places := map[string]string{"stdout": stdout.String(), "stderr": stderr.String()}
	s.withSecretSteps(web)
	s.runEveryVerb(web, places)
	close(stop)
	wg.Wait()

	key, err := os.ReadFile(fleet.KeyFile())
	if err != nil {
		t.Fatal(err)
	}
	secrets := map[string]string{
		"the sudo password":                     sudoMark,
		"a sensitive value":                     sensitiveMark,
		"the HMAC key":                          hmacMark,
		"the backend's password":                testPassword,
		"the backend's password, as basic auth": base64.StdEncoding.EncodeToString([]byte(testUser + ":" + testPassword)),
		"a private key":                         strings.Split(string(key), "\n")[2],
		"the header of a private key":           "PRIVATE KEY-----",
		"the relay's token":                     token,
		"the relay's token, as basic auth":      base64.StdEncoding.EncodeToString([]byte(run.Get("username").Str + ":" + token)),
	}
	for name, mark := range marks {
		secrets["the write-only "+name] = mark
		secrets["the SHA-256 of the write-only "+name] = fmt.Sprintf("%x", sha256.Sum256([]byte(mark)))
	}
	maps.Copy(places, seen)
	for _, root := range []string{"work", "saved.plan", "second.plan", "served"} {
		err := filepath.WalkDir(filepath.Join(s.dir, root), func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			places[path] = string(b) + unzipped(b)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if len(seen) < 10 || len(places) < len(seen)+10 {
		t.Fatalf("only %d command lines and %d places were seen", len(seen), len(places))
	}
	plans := 0
	for place, text := range places {
		if strings.Contains(text, `"planned_values"`) || strings.HasPrefix(text, "PK\x03\x04") {
			plans++
		}
		for what, secret := range secrets {
			environ := strings.HasPrefix(place, "environment of ")
			switch {
			case strings.HasPrefix(what, "the relay's token") && (environ || filepath.Base(place) == "ledger.json"),
				secret == sensitiveMark && (environ || filepath.Ext(place) == ".plan"), // the user asked for these files
				strings.HasPrefix(what, "the write-only") && environ:                   // TF_VAR_marks is OpenTofu's
				continue
			}
			if strings.Contains(text, secret) {
				t.Errorf("%s shows in %s", what, place)
			}
		}
	}
	if plans == 0 {
		t.Error("no plan file was looked into")
	}
	for _, h := range fleet.Hosts {
		found, err := h.Exec(t.Context(), "sh", "-c", onHosts, testPassword)
		if err != nil || strings.TrimSpace(found) != "" {
			t.Errorf("secrets on the host %s: %v\n%s", h.Name, err, found)
		}
	}
}

// runEveryVerb runs every verb on the fleet and adds its output to places. It fails if the
// program has a verb that is not here, or package steps a type that the circuit does not have.
func (s *selfRig) runEveryVerb(web *fleettest.Host, places map[string]string) {
	s.t.Helper()
	const file, line, command = `conn3x_file.secrets__file["web1"]`, `conn3x_line.secrets__line["web1"]`, `conn3x_command.secrets__command["web1"]`
	login := []string{"--host", "ssh://deploy@" + web.Addr(), "--key-file", s.fleet.KeyFile(), "--host-key", web.HostKey(), "--sudo-password-file", "sudo"}
	s.writeFile("content", marks["content"])
	s.writeFile("pass.circuit.hcl", `circuit "passed" {
  hosts = { web = "web" }
  step "secret" {
    file {
      path       = "/srv/passed"
      content_wo = file("content")
    }
  }
}
`)
	app := s.nodes["prod.app1"]
	alone := s.with("TF_HOSTS_NODE_SETTINGS="+`{"become_password_file":"sudo"}`, "username=deploy",
		fmt.Sprintf("nixos_conf=%v", app["nixos_conf"]), fmt.Sprintf("host=%v", app["host"]), fmt.Sprintf("key_file=%v", app["key_file"]), fmt.Sprintf("host_key=%v", app["host_key"]))

	ran := map[string]bool{}
	do := func(r *rig, code int, args ...string) result {
		s.t.Helper()
		res := r.tfHosts(args...)
		if res.code != code && args[0] != "doctor" { // it has something to report about test hosts
			s.t.Errorf("%q: exit %d, want %d\n%s", args, res.code, code, res.stderr)
		}
		places[fmt.Sprintf("output of %q", args)] = res.stdout + res.stderr
		ran[verbOf(s.t, args)] = true
		return res
	}
	do(s.rig, 0, "plan", "--json", "-out=saved.plan")
	do(s.rig, 0, "show", "saved.plan")
	do(s.rig, 0, "apply", "--json")
	state := do(s.rig, 0, "state", "pull").stdout
	s.writeFile("pulled.tfstate", state)
	for _, args := range [][]string{
		{"state", "push", "pulled.tfstate"},
		{"state", "rm", file},
		{"import", file, web.Addr() + ":/srv/secret"},
		{"taint", command},
		{"untaint", command},
		{"taint", command},
		{"plan", "--verbose", "-out=second.plan"},
		{"apply", "--verbose", "second.plan"},
		append([]string{"pass", "pass.circuit.hcl"}, login...),
		{"refresh"},
		{"drift"},
		{"reboot", "--verbose"},
		{"status", "--json"},
		{"history", "--json"},
		{"doctor", "--verbose"},
		{"state", "list"},
		{"state", "show", file},
		{"forget", "-dry-run", "web1"},
		{"state", "mv", line, `conn3x_line.moved["web1"]`},
		{"output"},
		{"graph"},
		{"validate"},
		{"schema"},
		{"circuit", "show", "circuits"},
		{"circuit", "validate", "--no-tofu", "circuits"},
		{"circuit", "fmt", "circuits"},
		{"provider", "install", "mirror"},
		{"completion", "bash"},
		{"init"},
		{"init", "-upgrade"},
		{"plan", "--build", "--redeploy", "prod.app1"},
		{"exec", "--on", "prod.app1", "--sudo", "--", "true"},
		{"ssh", "prod.app1", "--", "true"},
		{"destroy", "--verbose", "-auto-approve", "-target=" + file},
		{"state-restore"}, // the backend has its state
		{"state", "migrate"},
	} {
		do(s.rig, 0, args...)
	}
	do(alone, 0, "run")
	do(s.rig, tfhosts.ExitLocked, "force-unlock", "no-such-lock")
	do(s.rig, tfhosts.ExitNodesFailed, "rollback", "--verbose", "prod.app1", "--to", "/nix/store/00000000000000000000000000000000-nothing")
	grouped := *s.rig // neither circuits nor a state of a run without groups
	grouped.more, grouped.address = nil, s.server.URL+"/state/test/all"
	for _, node := range s.nodes {
		node["group"] = "prod"
	}
	do(&grouped, 0, "all", "output")
	s.serveAndStop(places)
	ran["tf-hosts backend serve"] = true

	for _, c := range below(documented()) {
		if !c.HasSubCommands() && !ran[c.CommandPath()] {
			s.t.Errorf("no secrets were searched after %q: run it here", c.CommandPath())
		}
	}
	for _, kind := range steps.Types() {
		if !gjson.Get(state, `resources.#(type=="`+steps.ResourcePrefix+kind.Name+`")`).Exists() {
			s.t.Errorf("no secrets were searched after a step of type %q: add it to secretSteps", kind.Name)
		}
	}
}

// verbOf returns the command that a command line runs.
func verbOf(t testing.TB, args []string) string {
	t.Helper()
	root := documented()
	root.InitDefaultCompletionCmd()
	c, _, err := root.Find(separateTofuFlags(root, args))
	if err != nil {
		t.Fatal(err)
	}
	return c.CommandPath()
}

// serveAndStop runs the state server on this machine for a few requests.
func (s *selfRig) serveAndStop(places map[string]string) {
	s.t.Helper()
	s.writeFile("users.json", fmt.Sprintf(`[{"name": %q, "password": %q}]`, testUser, testPassword))
	address := fmt.Sprintf("127.0.0.1:%d", fleettest.FreePort(s.t))
	cmd, stderr := s.start("backend", "serve", "--dir", "served", "--init", "--users", "users.json", "--listen", address)
	c, err := client.New(client.Config{Address: "http://" + address + statePath, Username: testUser, Password: testPassword})
	if err != nil {
		s.t.Fatal(err)
	}
	defer c.Close()
	eventually(s.t, time.Minute, "the state server", func() bool {
		_, err := c.Get(s.t.Context())
		return errors.Is(err, api.ErrNotFound)
	})
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		s.t.Fatal(err)
	}
	wantExit(s.t, 0, cmd, stderr)
	places["output of the state server"] = stderr.String()
}

// withSecretSteps adds the circuit of secretSteps to the setup, and its secrets to the
// environment.
func (s *selfRig) withSecretSteps(h *fleettest.Host) {
	s.t.Helper()
	s.knowHosts()
	dir := filepath.Join(s.dir, "circuits")
	if err := os.Mkdir(dir, 0o700); err != nil {
		s.t.Fatal(err)
	}
	listener, err := (&net.ListenConfig{}).Listen(s.t.Context(), "tcp", s.fleet.Gateway()+":0")
	if err != nil {
		s.t.Fatal(err)
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Private-Token") != marks["header"] {
			w.WriteHeader(http.StatusForbidden)
		}
		_, _ = w.Write([]byte("download"))
	})}}
	server.Start()
	s.t.Cleanup(server.Close)
	text := strings.NewReplacer("{server}", server.URL, "{sha256}", fmt.Sprintf("%x", sha256.Sum256([]byte("download"))), "{web1}", h.Addr(), "{key}", s.fleet.KeyFile(), "{dir}", s.dir).Replace(secretSteps)
	for path, text := range map[string]string{
		filepath.Join(dir, "secrets.circuit.hcl"): text, filepath.Join(dir, "secret.tmpl"): "${word}\n",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			s.t.Fatal(err)
		}
	}
	// There is no repository to update from.
	const aptGet = `#!/bin/sh
case " $* " in *" update "*) exit ;; esac
exec /usr/bin/apt-get "$@"
`
	if err := h.WriteFile(s.t.Context(), "/usr/local/bin/apt-get", aptGet, 0o755); err != nil {
		s.t.Fatal(err)
	}
	values, err := json.Marshal(marks)
	if err != nil {
		s.t.Fatal(err)
	}
	s.more["circuits"] = []string{"circuits"}
	s.environ = append(s.environ, "TF_VAR_marks="+string(values), "TF_VAR_sensitive="+sensitiveMark, "CONN3X_HMAC_KEY="+hmacMark)
}

// unzipped returns the content of a plan file.
func unzipped(b []byte) string {
	r, err := zip.NewReader(bytes.NewReader(b), int64(len(b)))
	if err != nil {
		return ""
	}
	var all strings.Builder
	for _, f := range r.File {
		if rc, err := f.Open(); err == nil {
			_, _ = io.Copy(&all, rc) // what can be read is looked into
			rc.Close()
		}
	}
	return all.String()
}

// relayLetsNobodyIn checks that the relay refuses requests without credentials and with those of
// the backend.
func relayLetsNobodyIn(t *testing.T, port int, user string) {
	t.Helper()
	// An attacker does not care whose certificate it is.
	attacker := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	for _, c := range [][2]string{{}, {testUser, testPassword}, {user, testPassword}, {user, ""}} {
		for _, method := range []string{http.MethodGet, http.MethodPost, "LOCK", "UNLOCK"} {
			req, err := http.NewRequestWithContext(t.Context(), method, fmt.Sprintf("https://127.0.0.1:%d/state", port), http.NoBody)
			if err != nil {
				t.Fatal(err)
			}
			if c[0] != "" {
				req.SetBasicAuth(c[0], c[1])
			}
			resp, err := attacker.RoundTrip(req)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusUnauthorized {
				t.Errorf("%s at the relay as %q: %s, want 401", method, c[0], resp.Status)
			}
		}
	}
}
