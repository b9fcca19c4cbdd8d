package fleettest

import "context"

// RemoveNixOS makes a host look like a plain Debian, also after a reboot of a container.
func (h *Host) RemoveNixOS(ctx context.Context) error {
	_, err := h.Shell(ctx, "rm -f /etc/NIXOS /run/current-system /run/booted-system /boot/default /nix/var/tf-hosts-* "+systemProfile+"*")
	return err
}

// InstallCommand returns a command for the setting "install" of a container. A container has no disk and no kexec, so the
// command only mounts the root at /mnt, and installs the system there. It appends "NODE PHASE" to the file log on this machine
// when a phase begins.
func InstallCommand(log string) []string {
	return []string{"sh", "-ec", `echo "$TF_HOSTS_NODE $TF_HOSTS_INSTALL_PHASE" >>"$0"
as_root() { ssh "$host" "$([ "$username" = root ] || echo sudo) sh -ec '$1'"; }
case $TF_HOSTS_INSTALL_PHASE in
kexec) as_root true ;;
disko) as_root "mountpoint -q /mnt || mount --bind / /mnt" ;;
install)
	nix-store --export $(nix-store --query --requisites "$TF_HOSTS_SYSTEM") | as_root "nix-store --import"
	as_root "nix-env -p ` + systemProfile + ` --set $TF_HOSTS_SYSTEM; ln -sfn $TF_HOSTS_SYSTEM /boot/default; touch /etc/NIXOS"
	;;
esac`, log}
}
