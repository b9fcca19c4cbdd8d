package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// howTo returns a how-to page, or only one section for "PAGE#HEADING".
func howTo(t *testing.T, name string) string {
	t.Helper()
	page, heading, isSection := strings.Cut(name, "#")
	text := readFile(t, filepath.Join(repository, "docs", "how-to", page))
	if isSection {
		_, text, _ = strings.Cut(text, "\n## "+heading+"\n")
		text, _, _ = strings.Cut(text, "\n## ")
	}
	return text
}

// follow does what a how-to page describes, in its own directory. It writes the files whose names
// are the titles of code blocks, runs the commands, and compares their output. The hosts
// replace 203.0.113.10 and the following addresses.
func (r *rig) follow(t *testing.T, page string, hosts ...*fleettest.Host) {
	t.Helper()
	var words []string
	for i, h := range hosts {
		words = append(words, fmt.Sprintf("203.0.113.%d", 10+i), h.Addr())
	}
	read := func(page string) []fence {
		return fences(t, strings.NewReplacer(words...).Replace(howTo(t, page)))
	}
	write := func(b fence) bool {
		_, name, named := strings.Cut(strings.TrimSuffix(b.info, `"`), ` title="`)
		if named {
			if err := os.MkdirAll(filepath.Dir(filepath.Join(r.dir, name)), 0o700); err != nil {
				t.Fatal(err)
			}
			r.writeFile(name, b.text)
		}
		return named
	}
	// The other pages continue with the setup file of the first one.
	setup := slices.IndexFunc(read("web-server.md"), func(b fence) bool { return b.info == `json title="tf-hosts.json"` })
	write(read("web-server.md")[setup])

	key, err := os.ReadFile(r.fleet.KeyFile())
	if err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	r.knowHosts()
	if err := os.Mkdir(filepath.Join(r.dir, "bin"), 0o700); err != nil {
		t.Fatal(err)
	}
	r.writeFile(".ssh/id_ed25519", string(key))
	if err := os.Symlink(self, filepath.Join(r.dir, "bin", "tf-hosts")); err != nil {
		t.Fatal(err)
	}
	term := newTerminal(t, r.dir, append(r.environ, "PATH="+filepath.Join(r.dir, "bin")+":"+os.Getenv("PATH"))...)
	term.follow(read(page), func(b fence) bool { return write(b) || strings.HasPrefix(b.text, "import {") })
}

// uninstall removes installed packages from a host, and adds them to a repository that the package
// manager of the host uses.
const uninstall = `export DEBIAN_FRONTEND=noninteractive
mkdir -p /srv/repository && cd /srv/repository
for name; do
	mkdir -p tree/DEBIAN
	dpkg-query -W -f 'Package: ${Package}\nVersion: ${Version}\nArchitecture: ${Architecture}\nMaintainer: ${Maintainer}\nDepends: ${Depends}\nDescription: ${binary:Summary}\n' "$name" >tree/DEBIAN/control
	for script in preinst postinst prerm postrm conffiles templates config triggers; do
		[ ! -e "/var/lib/dpkg/info/$name.$script" ] || cp "/var/lib/dpkg/info/$name.$script" "tree/DEBIAN/$script"
	done
	dpkg -L "$name" | while read -r path; do
		if [ -L "$path" ] || [ -f "$path" ]; then cp -a --parents "$path" tree/; elif [ -d "$path" ]; then mkdir -p "tree$path"; fi
	done
	dpkg-deb --root-owner-group -b tree . >/dev/null
	rm -r tree
done
apt-get -y -qq purge "$@" >/dev/null
for file in *.deb; do
	dpkg-deb -f "$file"
	printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$file" "$(stat -c %s "$file")" "$(sha256sum "$file" | cut -d' ' -f1)"
done >Packages
rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
echo 'deb [trusted=yes] file:/srv/repository ./' >/etc/apt/sources.list
`

// The examples on the how-to pages work as described.
func TestSlowCircuitPages(t *testing.T) {
	t.Parallel()
	fleettest.Require(t)
	host := func(name string, image fleettest.Image) fleettest.HostConfig {
		return fleettest.HostConfig{
			Name: name, Image: image, NetAdmin: image == fleettest.UFW, NoPenalties: true,
			Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}},
		}
	}
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{
		host("web1", fleettest.Nginx), host("web2", fleettest.Nginx), host("base", fleettest.UFW),
		host("kernel", fleettest.Plain), host("ns1", fleettest.Plain), host("motd", fleettest.Plain),
	}})
	shell := func(t *testing.T, name, script string, args ...string) string {
		t.Helper()
		out, err := fleet.Host(name).Exec(t.Context(), append([]string{"sh", "-ec", script, "sh"}, args...)...)
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(out)
	}

	t.Run("web-server", func(t *testing.T) {
		t.Parallel()
		for _, name := range []string{"web1", "web2"} {
			shell(t, name, uninstall, "nginx", "nginx-common")
		}
		r := newRig(t, fleet)
		r.follow(t, "web-server.md", fleet.Host("web1"), fleet.Host("web2"))
		reloads := func(name string) string {
			return shell(t, name, "journalctl --quiet -u nginx -o cat | grep -c '^Reloaded ' || :")
		}
		if one, two := reloads("web1"), reloads("web2"); one != "2" || two != "1" {
			t.Errorf("nginx was reloaded %s times on web1 and %s on web2, want 2 and 1", one, two)
		}
	})

	t.Run("kernel-arguments", func(t *testing.T) {
		t.Parallel()
		// A container has no boot loader, so this one records what it should write, and when.
		shell(t, "kernel", `mkdir -p /etc/default; echo 'GRUB_CMDLINE_LINUX=""' >/etc/default/grub
printf '#!/bin/sh\ncat /etc/default/grub /proc/sys/kernel/random/boot_id >>/var/lib/grub.log\n' >/usr/sbin/update-grub
chmod 755 /usr/sbin/update-grub`)
		h := fleet.Host("kernel")
		boots := h.Boots()
		newRig(t, fleet).follow(t, "circuit-recipes.md#Reboot when the kernel arguments change", h)
		if n := h.Boots() - boots; n != 2 {
			t.Errorf("%d reboots, want one for each line", n)
		}
		if got, want := shell(t, "kernel", "grep GRUB /var/lib/grub.log"), "GRUB_CMDLINE_LINUX=\"mitigations=auto\"\nGRUB_CMDLINE_LINUX=\"mitigations=auto quiet\""; got != want {
			t.Errorf("the boot loader was written with\n%s\nwant\n%s", got, want)
		}
	})

	t.Run("app-with-database", func(t *testing.T) {
		t.Parallel()
		own := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{
			host("db1", fleettest.WebApp), host("app1", fleettest.WebApp), host("app2", fleettest.WebApp),
		}})
		r := newRig(t, own)
		r.writeFile("password", "the-first-token")
		r.writeFile("password.new", "it's the-second-token")
		r.follow(t, "circuit-recipes.md#Run an app with its database", own.Hosts...)
		// No file that the runs left behind contains a secret.
		for _, name := range []string{"password", "password.new"} {
			if err := os.Remove(filepath.Join(r.dir, name)); err != nil {
				t.Fatal(err)
			}
		}
		err := filepath.WalkDir(r.dir, func(path string, d os.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			text, err := os.ReadFile(path)
			for _, secret := range []string{"the-first-token", "the-second-token"} {
				if strings.Contains(string(text), secret) {
					t.Errorf("%s contains %s", path, secret)
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	})

	t.Run("ready-made-circuit", func(t *testing.T) {
		t.Parallel()
		r := newRig(t, fleet)
		// A module with the same variables replaces the one on GitHub.
		dir := filepath.Join(r.dir, "github", "circuit-unbound.git")
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		r.writeFile("github/circuit-unbound.git/variables.tf", "variable \"hosts\" {\n  type = any\n}\nvariable \"ssh_user\" {\n  default = \"root\"\n}\nvariable \"ssh_become\" {\n  default = false\n}\n")
		r.writeFile("github/circuit-unbound.git/main.circuit.hcl", `circuit "unbound" {
  hosts = var.hosts
  ssh {
    user   = var.ssh_user
    become = var.ssh_become
  }
  step "config" {
    file {
      path    = "/srv/unbound.conf"
      content = "server:\n"
    }
  }
}
`)
		if out, err := exec.Command("sh", "-ec", "cd "+dir+"; git init -q; git add .; git -c user.name=a -c user.email=a@example.com commit -qm one; git tag COMMIT").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		r.environ = append(r.environ, "GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=url.file://"+filepath.Dir(dir)+"/.insteadOf", "GIT_CONFIG_VALUE_0=https://github.com/conn3xorg/")
		r.follow(t, "modules.md#Use a ready-made circuit", fleet.Host("ns1"))
		if got := shell(t, "ns1", "cat /srv/unbound.conf"); got != "server:" {
			t.Errorf("the host has %q", got)
		}
		// The module is downloaded once, until an upgrade.
		if err := os.RemoveAll(filepath.Dir(dir)); err != nil {
			t.Fatal(err)
		}
		r.more = map[string]any{"circuits": []string{"circuits"}, "http_backend": nil}
		r.want(0, "plan", "--", "-detailed-exitcode")
		if res := r.want(1, "init", "-upgrade"); !strings.Contains(res.stderr, "circuits/dns.tf:1") {
			t.Errorf("the upgrade does not name the module block:\n%s", res.stderr)
		}
	})

	t.Run("own-module", func(t *testing.T) {
		t.Parallel()
		newRig(t, fleet).follow(t, "modules.md#Write a module", fleet.Host("motd"))
		if got := shell(t, "motd", "test -e /etc/motd || echo gone"); got != "gone" {
			t.Error("/etc/motd was not removed")
		}
	})

	t.Run("users-and-firewall", func(t *testing.T) {
		t.Parallel()
		shell(t, "base", uninstall, "ufw")
		r := newRig(t, fleet)
		if err := os.MkdirAll(filepath.Join(r.dir, "circuits", "keys"), 0o700); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"ada", "grace"} {
			public, err := os.ReadFile(fleet.KeyFile() + ".pub")
			if err != nil {
				t.Fatal(err)
			}
			r.writeFile("circuits/keys/"+name+".pub", string(public))
		}
		h := fleet.Host("base")
		r.follow(t, "circuit-recipes.md#Manage users and a firewall", h)
		if got := shell(t, "base", "id -nG ada; getent passwd grace || echo gone"); got != "ada sudo\ngone" {
			t.Errorf("the users are %q", got)
		}
		// Nothing listens on either port. The host reports that, or the firewall drops the
		// connection.
		for port, open := range map[string]bool{"25": true, "26": false} {
			_, err := net.DialTimeout("tcp", net.JoinHostPort(h.Addr(), port), time.Second)
			if errors.Is(err, syscall.ECONNREFUSED) != open {
				t.Errorf("port %s: %v, want it to be open: %v", port, err, open)
			}
		}
	})
}
