# Writes a disk with three partitions: for the code of GRUB, for /boot, and for the root. Only the root has a file system.
# It runs in a mount namespace of its own.
#
# $1 = the layers of the root, $2 = an empty directory for the file "disk"
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
mkdir "$2/root"
mount -t overlay overlay -o "lowerdir=$1" "$2/root"
truncate -s 4G "$2/disk"
sfdisk --quiet "$2/disk" <<EOF
label: gpt
start=1MiB, size=1MiB, type=21686148-6449-6E6F-744E-656564454649
start=2MiB, size=254MiB, type=uefi
start=256MiB, size=3GiB, type=linux
EOF
mkfs.ext4 -q -d "$2/root" -E "offset=$((256 << 20)),nodiscard" "$2/disk" 3G
