package fleettest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// RemoveNixOS makes a host look like a plain Debian, also after a reboot of a container.
func (h *Host) RemoveNixOS(ctx context.Context) error {
	_, err := h.Shell(ctx, "rm -f /etc/NIXOS /run/current-system /run/booted-system /boot/default /nix/var/tf-hosts-* "+systemProfile+"*")
	return err
}

// InstallCommand returns a command for the setting "install" of a container. A container has no disk and no kexec, so the
// command only mounts the root at /mnt, and installs the system there. It appends "NODE PHASE" to the file log on this machine
// when a phase begins. As with a real installer, the root is not on a disk of AttachDisk after the phase "kexec".
func InstallCommand(log string) []string {
	return []string{"sh", "-ec", "log=$0\n" + installScript, log}
}

const installScript = `echo "$TF_HOSTS_NODE $TF_HOSTS_INSTALL_PHASE" >>"$log"
as_root() { ssh "$host" "$([ "$username" = root ] || echo sudo) sh -ec '$1'"; }
case $TF_HOSTS_INSTALL_PHASE in
kexec) as_root "! mountpoint -q /sys/dev/block || rm -f /sys/dev/block/*" ;;
disko) as_root "mountpoint -q /mnt || mount --bind / /mnt" ;;
install)
	nix-store --export $(nix-store --query --requisites "$TF_HOSTS_SYSTEM") | as_root "nix-store --import"
	as_root "system=\$(nix-store --realise $TF_HOSTS_SYSTEM)
		nix-env -p ` + systemProfile + ` --set \$system; ln -sfn \$system /boot/default; touch /etc/NIXOS"
	;;
esac`

// anywhereScript comes before installScript. It copies this behaviour of src/nixos-anywhere.sh in nixos-anywhere 1.13.0:
//
//   - Store paths must exist on this machine. Only a flake can be built on the host, and its substituters are read.
//   - Without the phase kexec, it logs in as root.
//   - It asks the host for facts, and exports all words of the lines that look like facts.
//   - It sends the keys of the disks before it runs the disko script, which gets no input.
const anywhereScript = `echo "$*" >>"$0.calls"
flake='' keys=''
while [ $# != 0 ]; do
	case $1 in
	--phases) TF_HOSTS_INSTALL_PHASE=$2 ;;
	--store-paths) disko=$2 TF_HOSTS_SYSTEM=$3 && test -e "$2" && test -e "$3" ;;
	--flake) flake=${2%#*}#nixosConfigurations.${2#*#}.config ;;
	--build-on) [ "$2" = local ] || [ -n "$flake" ] ;;
	--target-host) host=$2 ;;
	--disk-encryption-keys) keys="$2 $3" ;;
	--no-disko-deps) deps=NoDeps ;;
	esac
	shift
done
[ "$TF_HOSTS_INSTALL_PHASE" = kexec ] || host=root@${host#*@}
nix() { command nix --extra-experimental-features 'nix-command flakes' "$@"; }
facts=$(echo 'echo isOs=$(uname)' | ssh "$host" enableDebug= sh -- | grep '^is')
export $facts
[ "$isOs" = Linux ]
case $TF_HOSTS_INSTALL_PHASE,$flake in
disko,) script=$(cat "$disko") ;;
disko,*)
	nix eval "$flake.nix.settings" >"$0.settings"
	script=$(nix build --json --no-link --eval-store auto --store "ssh-ng://$host" "$flake.system.build.diskoScript${deps-}" | sed 's/.*"out":"\([^"]*\)".*/. \1/')
	;;
install,?*) TF_HOSTS_SYSTEM=$(nix eval --raw "$flake.system.build.toplevel.drvPath") ;;
reboot,*) ssh "$host" systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot && exit ;;
esac
if [ -n "${script+set}" ]; then
	[ -z "$keys" ] || ssh "$host" "cat >${keys% *}" <"${keys#* }"
	ssh "$host" "set -e; $script" </dev/null
fi
`

// NixosAnywhere writes a stand-in for nixos-anywhere, and returns its path. It installs as InstallCommand does. It appends its
// arguments to the file with ".calls" after its path.
func NixosAnywhere(t testing.TB, log string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), tfhosts.NixosAnywhere)
	if err := os.WriteFile(path, []byte("#!/bin/sh -e\nlog="+shellescape.Quote(log)+"\n"+anywhereScript+installScript), 0o700); err != nil {
		t.Fatal(err)
	}
	return path
}

// attachScript describes a disk as Documentation/ABI/stable/sysfs-block of Linux does, and hides the disks of this machine.
const attachScript = `for dir in /sys/block /sys/class/block /sys/dev/block; do mountpoint -q $dir || mount -t tmpfs tmpfs $dir; done
mkdir -p /var/disks "/sys/block/$1"
cat >"/var/disks/$1"
[ -e "/dev/$1" ] || { touch "/dev/$1" && mount --bind "/var/disks/$1" "/dev/$1"; }
echo $(($(wc -c <"/dev/$1") / 512)) >"/sys/block/$1/size"
echo 0 >"/sys/block/$1/ro"
ln -sfn "/sys/block/$1" "/sys/class/block/$1"
if [ "$1" = sda ]; then ln -sfn /sys/block/sda "/sys/dev/block/$(mountpoint -d /)"; fi`

// AttachDisk gives a container a stand-in for a disk until its next boot, or replaces its content. The root file system seems to
// be on the disk "sda". The device is a file, which stays in /var/disks.
func (h *Host) AttachDisk(ctx context.Context, name, content string) error {
	_, err := h.ExecInput(ctx, content, "sh", "-euc", attachScript, "sh", name)
	return err
}

// EmptyDisk returns the content of a new disk.
func EmptyDisk() string { return strings.Repeat("\x00", 2<<20) }

// FileSystem returns the content of a disk with a new ext4 file system.
func FileSystem(t testing.TB, label string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "disk")
	if _, err := command(t.Context(), Tool(t, "mkfs.ext4"), "-qF", "-L", label, path, "2M"); err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}
