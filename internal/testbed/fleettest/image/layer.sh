# Runs once, inside the base image: makes Debian look like a NixOS host.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root
# What a boot of two seconds needs nothing of, or would differ from NixOS by.
for unit in console-getty.service getty.target systemd-sysusers.service systemd-remount-fs.service run-lock.mount \
	e2scrub_all.timer initrd-switch-root.target modprobe@.service rescue.service rescue.target; do
	ln -sfn /dev/null "/etc/systemd/system/$unit"
done
# Each loaded unit costs time in every switch and in every search for failed units, even if it is masked or never starts.
for link in /usr/lib/systemd/system/sysinit.target.wants/* /usr/lib/systemd/system/sockets.target.wants/*; do
	case ${link##*/} in
	dbus.socket | systemd-journald* | systemd-journal-flush.service | systemd-sysctl.service | systemd-tmpfiles-setup.service) ;;
	*) rm "$link" ;;
	esac
done
rm -f /etc/systemd/system/*.wants/sshd-keygen.service /etc/systemd/system/*.wants/systemd-pstore.service \
	/etc/systemd/system/*.wants/*.timer /etc/systemd/system/*.wants/remote-fs.target \
	/usr/lib/systemd/system/*.wants/*.timer /usr/lib/systemd/system/*.wants/*.path
ln -sfn /usr/lib/systemd/system/multi-user.target /etc/systemd/system/default.target
sed -i /pam_motd/d /etc/pam.d/sshd # it starts several programs at each login
# systemd runs every generator at each boot and at each daemon-reload, so at each switch. They find nothing here.
mkdir -p /etc/systemd/system-generators
for generator in debug fstab getty gpt-auto hibernate-resume rc-local run ssh system-update tpm2; do
	ln -sfn /dev/null "/etc/systemd/system-generators/systemd-$generator-generator"
done
rm -f /etc/ssh/ssh_host_* /etc/machine-id
mkdir -p /var/log/journal
cat >/etc/ssh/sshd_config.d/10-tf-hosts.conf <<EOF
# VERBOSE has a line for each connection, which tests count.
LogLevel VERBOSE
EOF
# The drop-in of a host is merged into the line above by sshd: first value wins.

mkdir -p /etc/nix /nix/store /nix/var/nix/profiles /nix/var/nix/gcroots /nix/var/nix/daemon-socket /boot
chmod 1775 /nix/store
cat >/etc/nix/nix.conf <<EOF
build-users-group =
sandbox = false
substitute = false
substituters =
experimental-features = nix-command flakes
EOF
cat >/etc/systemd/system/nix-daemon.socket <<EOF
[Unit]
Description=Nix daemon socket
[Socket]
ListenStream=/nix/var/nix/daemon-socket/socket
[Install]
WantedBy=sockets.target
EOF
cat >/etc/systemd/system/nix-daemon.service <<EOF
[Unit]
Description=Nix daemon
Requires=nix-daemon.socket
[Service]
ExecStart=/usr/bin/nix-daemon --daemon
KillMode=process
EOF
mkdir -p /etc/systemd/system/sockets.target.wants
ln -sfn ../nix-daemon.socket /etc/systemd/system/sockets.target.wants/nix-daemon.socket

# The first program of a boot obeys the boot default, as a boot loader does.
cat >/sbin/tf-hosts-init <<'EOF'
#!/bin/sh
system=$(readlink -f /boot/default)
[ -x "$system/init" ] && exec "$system/init" "$@"
exec /usr/lib/systemd/systemd "$@"
EOF
chmod 755 /sbin/tf-hosts-init

touch /etc/NIXOS
system=$(NIX_REMOTE=local nix-build --no-out-link /usr/share/tf-hosts/base/plain.nix)
NIX_REMOTE=local nix-env -p /nix/var/nix/profiles/system --set "$system"
ln -sfn "$system" /boot/default
ln -sfn /run/current-system /nix/var/nix/gcroots/current-system
ln -sfn /run/booted-system /nix/var/nix/gcroots/booted-system
rm -rf /tmp/* /root/.cache /root/.nix-defexpr
