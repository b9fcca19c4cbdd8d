package runner

import (
	"os/exec"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// menuHost has booted generation 9, and runs generation 10. The installers hold their limit as those of NixOS do.
const menuHost = `
mkdir -p /nix/store/booted /nix/store/runs /nix/store/new/bin /nix/store/y/bin /nix/var/nix/profiles /run/ /boot/loader/entries /boot/grub /boot/limine
touch /boot/loader/loader.conf /boot/grub/grub.cfg /boot/limine/limine.conf /nix/store/booted/boot.json
ln -s /nix/store/booted /run/booted-system
ln -s /nix/store/booted /nix/var/nix/profiles/system-9-link
ln -s /nix/store/runs /nix/var/nix/profiles/system-10-link
ln -s system-10-link /nix/var/nix/profiles/system
head -c 4096 /dev/zero >/nix/store/new/kernel
echo "export INSTALL_BOOTLOADER='/nix/store/x-$1'" >/nix/store/new/bin/switch-to-configuration
echo '/nix/store/y/bin/systemd-boot "$@"' >/nix/store/x-install-systemd-boot.sh
echo 'perl /nix/store/x-install-grub.pl /nix/store/x-grub-config.xml $@' >/nix/store/x-install-grub.sh
echo '/nix/store/x-limine-install.py "$@"' >/nix/store/x-limine-install.sh
echo 'json.load(open("/nix/store/x-limine-install.json", "r"))' >/nix/store/x-limine-install.py
df() { printf 'Filesystem\nx 9 9 %s 9%% /\n' "$room"; }
try() { # $1 = limit, $2 = free KiB
	echo "CONFIGURATION_LIMIT = int(\"$1\")" >/nix/store/y/bin/systemd-boot
	printf '<attr name="configurationLimit">\n  <int value="%s" />\n' "$1" >/nix/store/x-grub-config.xml
	echo "{\"force\":false,\"maxGenerations\":$1,\"timeout\":5}" >/nix/store/x-limine-install.json
	room=$2
	said=$(keep_booted /nix/store/new)
	echo "${said%% *}:$(basename "$(readlink /nix/var/nix/profiles/system-profiles/last_booted-1-link)")"
}
try 3 8; try 2 8; try 0 8; try 2 8; try 2 7
`

func TestBootedSystemStaysInTheMenu(t *testing.T) {
	t.Parallel()
	for _, installer := range []string{"install-systemd-boot.sh", "install-grub.sh", "limine-install.sh"} {
		root := t.TempDir()
		script := strings.NewReplacer("/nix/", root+"/nix/", "/run/", root+"/run/", "/boot/", root+"/boot/").
			Replace(system.Systems + system.BootDefault + "keep_booted() {\n" + keepBootedScript + "}\n" + menuHost)
		out, err := exec.Command("bash", "--posix", "-c", script, "sh", installer).CombinedOutput()
		if got, want := strings.Join(strings.Fields(string(out)), " "), ": :booted : :booted loses:"; err != nil || got != want {
			t.Errorf("%s: printed %q, %v; want %q", installer, got, err, want)
		}
	}
}

func TestWrongDefaultNamesItsSource(t *testing.T) {
	h := host.New(host.Config{Node: tfhosts.Node{Host: "web", Username: "root", SSHOpts: "[]"}})
	for want, s := range map[string]system.State{
		"/boot/grub/grub.cfg": {LoaderFile: "/boot/grub/grub.cfg"},
		"bootctl set-default": {LoaderVariable: "Default"},
		"efibootmgr":          {EarlierLoader: "grub"},
	} {
		s.Running, s.Profile, s.Default = "new", "new", "old"
		f := failureOf(h, judge(h, guard.Activation{Wanted: system.Wanted{Path: "new"}}, s, guard.Outcome{}, nil, &tfhosts.Verdict{}))
		if !strings.Contains(f.Error()+f.hint.String(), want) {
			t.Errorf("%v; hint: %s; want %s", f, f.hint, want)
		}
	}
}
