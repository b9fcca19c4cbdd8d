# Runs once, inside the image of the containers: makes it the root file system of a virtual machine.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root NIX_REMOTE=local
share=/usr/share/tf-hosts
# The boot guard passes units on the kernel's command line.
rm /etc/systemd/system-generators/systemd-debug-generator
# In an emulator, each of these costs a part of a second at each boot.
for unit in getty-static.service grub-common.service kexec-load.service kexec.service kmod-static-nodes.service \
	modprobe@.service e2scrub_reap.service systemd-binfmt.service proc-sys-fs-binfmt_misc.automount \
	sys-fs-fuse-connections.mount sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount \
	systemd-boot-random-seed.service systemd-boot-update.service systemd-firstboot.service systemd-hwdb-update.service \
	systemd-machine-id-commit.service systemd-modules-load.service systemd-network-generator.service \
	systemd-pstore.service systemd-random-seed.service systemd-sysctl.service systemd-tmpfiles-clean.timer \
	systemd-tmpfiles-setup-dev-early.service systemd-tmpfiles-setup-dev.service sshd-keygen.service tmp.mount; do
	ln -sfn /dev/null "/etc/systemd/system/$unit"
done
for generator in bless-boot sysv; do
	ln -sfn /dev/null "/etc/systemd/system-generators/systemd-$generator-generator"
done

service() { # $1 = name, $2 = the lines of [Service]
	printf '[Unit]\nDefaultDependencies=no\nIgnoreOnIsolate=yes\nBefore=sysinit.target\n[Service]\n%b\n' "$2" >"/etc/systemd/system/$1.service"
	ln -s "../$1.service" "/etc/systemd/system/sysinit.target.wants/$1.service"
}
mkdir -p /etc/systemd/system/sysinit.target.wants
# A mount unit would wait for udev, which is not installed.
service fleettest-mount 'Type=oneshot\nRemainAfterExit=yes\nExecStart=/usr/bin/mount -a'
service fleettest-agent "ExecStart=/usr/bin/perl $share/agent.pl"

# install.sh chooses one of these systems.
for dir in "$share"/systems/*; do
	nix-build --out-link "$share/${dir##*/}" "$dir/plain.nix"
done
rm -rf "$share/systems" /nix/var/nix/profiles/system* /boot/* /tmp/* /root/.cache /root/.nix-defexpr
nix-store --gc
