# Runs once, inside the base image, after the packages of virtual machines were installed: unpacks Debian's kernel, and
# writes it and the initrds to /usr/share/tf-hosts/boot.
#
# $1 = the first program of the initrds
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
out=/usr/share/tf-hosts/boot
mkdir -p "$out" /tmp/initrd/bin /tmp/initrd/modules
cd /tmp
# Installing the package would build an initrd, and install udev for it.
apt-get update -qq
apt-get download -qq "$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/.*Depends: //p')"
dpkg-deb -x linux-image-*.deb kernel
mv kernel/boot/vmlinuz-* "$out/kernel"
mkdir -p /usr/lib/modules
mv kernel/usr/lib/modules/* /usr/lib/modules
version=$(ls /usr/lib/modules)
depmod "$version"

cp /usr/bin/busybox initrd/bin
for program in $(busybox --list); do [ -e "initrd/bin/$program" ] || ln -s busybox "initrd/bin/$program"; done
printf '%s' "$1" >initrd/init
chmod 755 initrd/init
for module in virtio_blk failover net_failover virtio_net qemu_fw_cfg; do
	xz -dc "$(modinfo -k "$version" -n "$module")" >"initrd/modules/$module.ko"
done
# Without compression, which is slow in an emulator.
pack() { (cd initrd && find . | busybox cpio -o -H newc) >"$out/$1"; }
pack initrd
rm initrd/modules/virtio_blk.ko
pack initrd-without-disk
rm -rf /tmp/* /var/lib/apt/lists/*
