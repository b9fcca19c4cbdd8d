#!/bin/busybox sh
# shellcheck shell=sh
# The first program of the initrd. Like the scripted initrd of NixOS, it starts the program that init= names. After an
# error it waits for a person, or with boot.panic_on_fail it exits, so that the kernel panics.
export PATH=/bin
mkdir -p /proc /sys /dev /run /root
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mount -t tmpfs -o mode=755 tmpfs /run

init='' panic=''
read -r parameters </proc/cmdline
for word in $parameters; do
	case $word in
	init=*) init=${word#init=} ;;
	boot.panic_on_fail | stage1panic=1) panic=1 ;;
	esac
done
fail() {
	echo "stage 1: $1"
	[ -z "$panic" ] || exit 1
	while :; do sleep 3600; done
}

for module in virtio_blk failover net_failover virtio_net; do insmod "/modules/$module.ko"; done
mount -t ext4 -o noatime,noinit_itable /dev/vda3 /root || fail "found no disk"

# The last bytes of the MAC address are those of the IP address.
if [ -e /sys/class/net/eth0 ]; then
	IFS=: read -r _ _ _ _ subnet host </sys/class/net/eth0/address
	ip address add "10.77.$((0x$subnet)).$((0x$host))/24" dev eth0
	ip link set eth0 up
fi
# At the first boot, QEMU has the files that differ between hosts.
if [ ! -e /root/etc/machine-id ]; then
	insmod /modules/qemu_fw_cfg.ko
	files=/sys/firmware/qemu_fw_cfg/by_name/opt/tf-hosts/raw
	[ ! -e $files ] || { tar -x -C /root <$files && sync; } || fail "cannot unpack the files of the host"
fi
[ ! -d /extra ] || cp -r /extra /run/initrd-extra

[ -x "/root$init" ] && [ -s "/root$init" ] || fail "found no $init"
echo "stage 1: starting $init"
for dir in proc sys dev run; do mount --move "/$dir" "/root/$dir"; done
export PATH=/usr/sbin:/usr/bin
exec /bin/switch_root /root "$init"
