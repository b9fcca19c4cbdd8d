package provider

import (
	"crypto/sha256"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// everyType sets every argument of every type. If arguments exclude each other, there are several resources.
const everyType = `
variable "secret" {
  type      = string
  ephemeral = true
}
resource "conn3x_file" "every__text" {
  path             = "/srv/every/folder/text"
  content          = "text without an end"
  mode             = "640"
  owner            = "deploy"
  group            = "0"
  follow           = true
  validate         = "grep -q text %s"
  reload           = "true"
  confirm_after    = "5m"
  replace_in_place = true
  backup           = true
  backup_keep      = 2
  directory_mode   = "750"
  state            = "present"
  allow_privileged = true
  on_remove        = "restore"
  {ssh:web1}
}
resource "conn3x_file" "every__gone" {
  path  = "/srv/every-gone.conf"
  state = "absent"
  {ssh:web1}
}
resource "conn3x_file" "every__bytes" {
  path           = "/srv/every/bytes"
  content_base64 = "AP8K"
  directory_mode = "0755"
  {ssh:web1}
}
resource "conn3x_file" "every__source" {
  path           = "/srv/every/source"
  source         = "{dir}/source"
  directory_mode = "0755"
  {ssh:web1}
}
resource "conn3x_file" "every__copy" {
  path        = "/srv/every-copy"
  source_path = "/srv/every-sample"
  {ssh:web1}
}
resource "conn3x_file" "every__secret" {
  path           = "/srv/every/secret"
  content_wo     = var.secret
  directory_mode = "0755"
  {ssh:web1}
}
resource "conn3x_download" "every__download" {
  url        = "{server}/every.tgz"
  sha256     = "{sha256}"
  dest       = "/srv/every-downloads/every.tgz"
  mode       = "600"
  owner      = "deploy"
  group      = "0"
  netrc_file = "/etc/every-netrc"
  headers    = { Accept = "*/*" }
  headers_wo = { Private-Token = var.secret }
  on_remove  = "delete"
  {ssh:web1}
}
resource "conn3x_archive" "every__archive" {
  src     = conn3x_download.every__download.dest
  dest    = "/srv/every-unpacked"
  creates = "/srv/every-unpacked/in/it"

  triggers = ["a"]
  {ssh:web1}
}
resource "conn3x_directory" "every__folder" {
  path      = "/srv/every-folder/in"
  follow    = true
  mode      = "2750"
  owner     = "deploy"
  group     = "0"
  state     = "present"
  on_remove = "delete"
  {ssh:web1}
}
resource "conn3x_directory" "every__gone" {
  path  = "/srv/every-gone"
  state = "absent"
  {ssh:web1}
}
resource "conn3x_link" "every__link" {
  path      = "/srv/every-links/current"
  target    = "../every folder"
  on_remove = "delete"
  {ssh:web1}
}
resource "conn3x_line" "every__first" {
  path            = "/srv/every-lines"
  line            = "key=\"$1\" & more"
  regexp          = "^key="
  state           = "present"
  insert_after    = "^before"
  backrefs        = false
  create          = true
  mode            = "600"
  owner           = "deploy"
  group           = "deploy"
  validate        = "test -s %s"
  reload          = "true"
  confirm_after   = "5m"
  backup          = true
  backup_keep     = 2
  on_remove       = "delete"
  {ssh:web1}
}
resource "conn3x_line" "every__top" {
  path          = "/srv/every-lines"
  line          = "# top"
  insert_before = "BOF"
  depends_on    = [conn3x_line.every__first]
  {ssh:web1}
}
resource "conn3x_line" "every__backrefs" {
  path       = "/srv/every-lines"
  line       = "$${1}after"
  regexp     = "^(#? *)(before|after)$"
  backrefs   = true
  depends_on = [conn3x_line.every__top]
  {ssh:web1}
}
resource "conn3x_package" "every__sudo" {
  name               = "sudo"
  state              = "present"
  version            = "{version}"
  manager            = "apt"
  allow_downgrade    = false
  hold               = true
  install_recommends = false
  update_cache       = "never"
  lock_timeout       = "1m"
  on_remove          = "forget"
  {ssh:web1}
}
resource "conn3x_package" "every__file" {
  name                = "openssh-server"
  source              = "/srv/every.deb" # which is deleted, so that any version is accepted
  source_sha256       = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
  target_release      = "trixie"
  enable_repositories = ["extras"]
  {ssh:web1}
}
resource "conn3x_package" "every__absent" {
  name  = "no-such-package"
  state = "absent"
  {ssh:web1}
}
resource "conn3x_repository" "every__apt" {
  name       = "every"
  url        = "http://127.0.0.1:9/debian"
  key        = "-----BEGIN PGP PUBLIC KEY BLOCK-----\n\nkey\n-----END PGP PUBLIC KEY BLOCK-----\n"
  suites     = ["trixie"]
  components = ["main", "contrib"]
  priority   = 10
  on_remove  = "delete"
  {ssh:web1}
}
resource "conn3x_service" "every__unit" {
  name      = "every"
  state     = "started"
  enabled   = true
  masked    = false
  settle    = "0s"
  on_remove = "restore"
  {ssh:web1}
}
resource "conn3x_service_action" "every__restart" {
  name     = "every"
  action   = "restart"
  settle   = "0s"
  triggers = [conn3x_file.every__text.revision, { a = "b" }, null]
  serial   = true

  reset_failed = true
  {ssh:web1}
}
resource "conn3x_command" "every__line" {
  command        = "cat >/srv/every-made; echo \"$A$B\" >&2; exit 3"
  creates        = "/srv/every-made"
  removes        = "/srv/never-there"
  unless         = "test -e /srv/every-made"
  triggers       = ["a", { b = null }, 3]
  environment    = { A = "a" }
  environment_wo = { B = var.secret }
  stdin_wo       = var.secret
  working_dir    = "/srv"
  run_as         = "root"
  timeout        = "30s"
  exit_codes     = [0, 3]
  store_output   = false
  {ssh:web1}
}
resource "conn3x_command" "every__words" {
  argv  = ["cat", "-"]
  stdin = "said\n"
  {ssh:web1}
}
resource "conn3x_sysctl" "every__forward" {
  name           = "net.ipv4.ip_local_port_range"
  value          = "32768  60998"
  persist        = true
  file           = "/etc/sysctl.d/90-every.conf"
  ignore_missing = true
  on_remove      = "delete"
  {ssh:web1}
}
resource "conn3x_selinux_port" "every__web" {
  port      = "8081"
  protocol  = "tcp"
  setype    = "http_port_t"
  on_remove = "forget"
  {ssh:web1}
}
resource "conn3x_timer" "every__night" {
  name        = "every-night"
  on_calendar = "*-*-* 03:00"
  command     = "/bin/sh -c 'date +%%s >/srv/every-night'"
  user        = "deploy"
  description = "100% every night"
  persistent  = true
  on_remove   = "delete"
  {ssh:web1}
}
resource "conn3x_timer" "every__bare" {
  name        = "every-bare"
  on_calendar = "yearly"
  command     = "true"
  {ssh:web1}
}
resource "conn3x_cron" "every__job" {
  environment = { MAILTO = "" }
  name      = "every-job"
  schedule  = "30  2 29 feb mon-fri"
  command   = "date +%F >/dev/null"
  user      = "deploy"
  on_remove = "delete"
  {ssh:web1}
}
resource "conn3x_git" "every__checkout" {
  force      = true
  repo       = "root@127.0.0.1:/srv/every.git"
  dest       = "/srv/every-checkout"
  ref        = "main"
  depth      = 1
  key_file   = "/root/every-key"
  submodules = true
  {ssh:web1}
}
resource "conn3x_user" "every__ada" {
  name                     = "ada"
  uid                      = 4711
  group                    = "users"
  groups                   = ["sudo", "adm"]
  append                   = true
  home                     = "/srv/ada"
  shell                    = "/bin/sh"
  system                   = false
  password_hash_wo         = "$6$saltsalt$${var.secret}"
  password_hash_wo_version = 1
  on_remove                = "forget"
  {ssh:web1}
}
resource "conn3x_user" "every__joined" {
  name        = "joined"
  groups      = ["video", "adm"]
  append      = true
  password_wo = var.secret

  password_on_create = true
  {ssh:web1}
}
resource "conn3x_user" "every__locked" {
  name   = "locked"
  locked = true
  {ssh:web1}
}
resource "conn3x_authorized_key" "every__ada" {
  user       = "ada"
  key        = "from=\"192.0.2.1\" ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSpbCmmZhqK4BO7nP1 ada\n"
  state      = "present"
  on_remove  = "delete"
  depends_on = [conn3x_user.every__ada]
  {ssh:web1}
}
resource "conn3x_authorized_key" "every__joined" {
  user      = "joined"
  exclusive = true
  key       = <<-END
    ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSpbCmmZhqK4BO7nP2 a
    ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSpbCmmZhqK4BO7nP1 z
  END
  {ssh:web1}
}
resource "conn3x_group" "every__group" {
  name      = "every"
  gid       = 4000
  system    = true
  on_remove = "delete"
  {ssh:web1}
}
resource "conn3x_hostname" "every__name" {
  name = "web1"
  {ssh:web1}
}
resource "conn3x_timezone" "every__zone" {
  name = "Etc/UTC"
  {ssh:web1}
}
resource "conn3x_wait_for" "every__port" {
  port     = 22
  timeout  = "1m"
  interval = "100ms"
  triggers = "a"
  {ssh:web1}
}
resource "conn3x_wait_for" "every__path" {
  path     = "/etc/hostname"
  state    = "present"
  contains = "web1"
  {ssh:web1}
}
resource "conn3x_wait_for" "every__url" {
  url             = "{server}/health"
  status_codes    = [200, 403]
  body_contains   = "no login"
  skip_tls_verify = true
  {ssh:web1}
}
resource "conn3x_wait_for" "every__check" {
  command = "true"
  {ssh:web1}
}
resource "conn3x_reboot" "every__boot" {
  triggers         = { a = "b" }
  timeout          = "2m"
  only_if_required = true
  command          = "systemctl reboot"
  settle_command   = "true"
  {ssh:web1}
}
`

// serve starts a web server for the hosts of a fleet, and returns its URL.
func serve(t *testing.T, fleet *fleettest.Fleet, handler http.HandlerFunc) string {
	t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", fleet.Gateway()+":0")
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: handler}}
	server.Start()
	t.Cleanup(server.Close)
	return server.URL
}

// applyEveryType applies everyType to a new host.
func applyEveryType(t *testing.T) (*deployer, *fleettest.Host) {
	t.Helper()
	fleet := fleettest.New(t, fleetConfig(fleettest.Tools, "web1"))
	h := fleet.Hosts[0]
	d := newDeployer(t, fleet, RuntimeConfig{Getenv: func(name string) string { return map[string]string{hmacVariable: strings.Repeat("k", 32)}[name] }})
	d.env = append(d.env, "TF_VAR_secret=s3cret")
	if err := os.WriteFile(filepath.Join(d.dir, "source"), []byte("\x00\xff source\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	archive, err := exec.CommandContext(t.Context(), "sh", "-c", `mkdir "$0/in" && echo it >"$0/in/it" && tar -czC "$0" in`, t.TempDir()).Output()
	if err != nil {
		t.Fatal(err)
	}
	server := serve(t, fleet, func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "ada" || password != "pw" || r.Header.Get("Private-Token") != "s3cret" {
			http.Error(w, "no login", http.StatusForbidden)
			return
		}
		_, _ = w.Write(archive)
	})
	on(t, h, `echo "default login ada password pw" >/etc/every-netrc
mount -o remount,rw,bind /proc/sys; mount -o remount,rw,bind /proc/sys/net 2>/dev/null || : # the host's own network alone
# There is no repository to update from. TestRepositoryOnEachHost has one.
printf '%s\n' '#!/bin/sh' 'case " $* " in *" update "*) exit ;; esac' 'exec /usr/bin/apt-get "$@"' >/usr/local/bin/apt-get
chmod 755 /usr/local/bin/apt-get
printf 'before\n' >/srv/every-lines
echo one >/srv/every-sample
useradd --create-home --groups video,audio joined
[ -e /usr/share/zoneinfo/Etc/UTC ] || install -D /dev/null /usr/share/zoneinfo/Etc/UTC
cat >/etc/systemd/system/every.service <<E
[Service]
ExecStart=sleep infinity
[Install]
WantedBy=multi-user.target
E
systemctl daemon-reload
ssh-keygen -q -t ed25519 -N '' -f /root/every-key; cat /root/every-key.pub >>/root/.ssh/authorized_keys
ssh-keyscan 127.0.0.1 >/etc/ssh/ssh_known_hosts 2>/dev/null
`+newRepository("/srv/every.git"))
	version := strings.TrimSpace(on(t, h, "dpkg-query -W -f '${Version}' sudo"))
	d.write(strings.NewReplacer("{version}", version, "{dir}", d.dir, "{server}", server, "{sha256}", fmt.Sprintf("%x", sha256.Sum256(archive))).Replace(everyType))
	d.apply()
	return d, h
}

// After an apply, every argument of every type reads back as configured, and each instance has the id of spec 001.
func TestSecondPlanIsEmptyForEveryType(t *testing.T) {
	t.Parallel()
	blocks := make(map[string]string)
	for _, block := range strings.Split(everyType, "resource \"conn3x_")[1:] {
		name, text, _ := strings.Cut(block, `"`)
		blocks[name] += text
	}
	for _, kind := range steps.Types() {
		if kind.Name == "ufw_rule" || kind.Name == "firewalld" {
			continue // TestSlowUFWRules and TestSlowFirewalld have them, on hosts with these firewalls
		}
		for _, a := range kind.Attributes {
			if !a.Computed && !regexp.MustCompile(`(?m)^  `+a.Name+` += `).MatchString(blocks[kind.Name]) {
				t.Errorf("no conn3x_%s of this test sets %s", kind.Name, a.Name)
			}
		}
	}
	d, h := applyEveryType(t)
	d.expectState()
	trips := d.hosts.Conns.Trips()
	if out := d.plan(false); strings.Contains(out, "Warning") {
		t.Errorf("the second plan:\n%s", out)
	}
	if n := d.hosts.Conns.Trips() - trips; n != 2 { // one more for the secret, which is compared by its content
		t.Errorf("a plan of every type took %d round trips, want 2", n)
	}
	if out := d.apply(); !strings.Contains(out, "0 added, 0 changed, 0 destroyed") {
		t.Errorf("the second apply:\n%s", out)
	}
	// Things that should not exist are removed again, an edited line is restored, and a new source
	// is copied.
	on(t, h, "mkdir /srv/every-gone; touch /srv/every-gone.conf; echo two >/srv/every-sample; sed -i 's/^after/# before/' /srv/every-lines")
	if out := d.apply(); !strings.Contains(out, "0 added, 4 changed, 0 destroyed") {
		t.Errorf("the third apply:\n%s", out)
	}
	if got := on(t, h, "ls /srv | grep every-gone || :; cat /srv/every-copy /srv/every-lines"); got != "two\n# top\n# after\nkey=\"$1\" & more\n" {
		t.Errorf("after the third apply: %q", got)
	}
	all := d.attributes()
	for address, id := range map[string]string{
		"conn3x_file.every__text":              "/srv/every/folder/text",
		"conn3x_archive.every__archive":        "archive:/srv/every-unpacked/in/it",
		"conn3x_download.every__download":      "download:/srv/every-downloads/every.tgz",
		"conn3x_directory.every__folder":       "directory:/srv/every-folder/in",
		"conn3x_cron.every__job":               "cron:every-job",
		"conn3x_git.every__checkout":           "git:/srv/every-checkout",
		"conn3x_link.every__link":              "link:/srv/every-links/current",
		"conn3x_package.every__sudo":           "package:sudo",
		"conn3x_service.every__unit":           "service:every.service",
		"conn3x_command.every__line":           "command",
		"conn3x_service_action.every__restart": "service-action:every.service",
	} {
		if want := h.Addr() + ":" + id; all[address]["id"] != want {
			t.Errorf("%s has the id %v, want %s", address, all[address]["id"], want)
		}
	}
	// Values are stored as they are written.
	for address, want := range map[string]map[string]any{
		"conn3x_file.every__text":              {"mode": "640", "group": "0", "directory_mode": "750", "content": "text without an end"},
		"conn3x_directory.every__folder":       {"mode": "2750", "group": "0"},
		"conn3x_directory.every__gone":         {"mode": nil, "state": "absent"},
		"conn3x_service.every__unit":           {"name": "every"},
		"conn3x_sysctl.every__forward":         {"value": "32768  60998"},
		"conn3x_command.every__line":           {"timeout": "30s", "exit_code": 3.0, "environment_wo": nil, "stdin_wo": nil},
		"conn3x_file.every__secret":            {"mode": "0600", "sha256": nil, "content": nil, "content_wo": nil},
		"conn3x_service_action.every__restart": {"action": "restart", "name": "every"},
	} {
		for name, value := range want {
			if got, ok := all[address][name]; !ok || fmt.Sprint(got) != fmt.Sprint(value) {
				t.Errorf("%s.%s is stored as %v, want %v", address, name, got, value)
			}
		}
	}
	if _, ok := all["conn3x_service_action.every__restart"]["on_remove"]; ok {
		t.Error("a handler stores on_remove")
	}
}
