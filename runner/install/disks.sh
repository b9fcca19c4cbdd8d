# Prints the disks of a host and what is on them. It changes nothing, and needs neither udev nor lsblk.
#
# $1 = the file with the progress of an installation; then the devices that the installer wipes
#
#   disk NAME SECTORS ENDS   a disk; ENDS is "zeros" if its first and last MiB have nothing else
#   content NAME TAGS        the output of blkid for that disk, and then for each of its partitions
#   root NAME                a disk with the root file system
#   erasing NAME             a disk that an earlier run has begun to erase during this boot
#   device N NAME            a disk of the Nth device
#   end yes
export LC_ALL=C

# node prints the path for a name of the kernel, which has "!" in place of "/".
node() { echo "/dev/$1" | tr '!' /; }
name() { path=$(readlink -f "$1") && echo "${path#/dev/}" | tr / '!'; }

# zeros succeeds if $3 sectors of $1, from sector $2 on, can be read and have only zeros.
zeros() { [ "$(dd if="$1" bs=512 skip="$2" count="$3" 2>/dev/null | tr -cd '\000' | wc -c)" -eq $(($3 * 512)) ]; }

# With -p, blkid reads the device instead of a cache. BusyBox ignores the flag.
content() { printf 'content %s %s\n' "$1" "$(blkid -p "$(node "$1")" 2>/dev/null | head -n 1)"; }

# disks prints the word $1 and each disk below the block device $2, through partitions, LVM, RAID and LUKS.
disks() (
	dir=$(readlink -f "$2") && [ -e "$dir/size" ] || exit 0
	[ ! -e "$dir/partition" ] || dir=${dir%/*}
	echo "$1 ${dir##*/}"
	for lower in "$dir"/slaves/*; do disks "$1" "$lower"; done
)

for dir in /sys/block/*; do
	disk=${dir##*/}
	case $disk in loop* | ram* | zram* | dm-* | md* | zd* | sr* | fd*) continue ;; esac
	# Nothing can wipe a disk that has no node. A container sees the disks of its machine in this way.
	[ -e "$(node "$disk")" ] || continue
	read -r sectors <"$dir/size" && read -r locked <"$dir/ro" || exit
	if [ "$sectors" = 0 ] || [ "$locked" = 1 ]; then continue; fi
	count=$((sectors < 2048 ? sectors : 2048)) ends=other
	if zeros "$(node "$disk")" 0 $count && zeros "$(node "$disk")" $((sectors - count)) $count; then ends=zeros; fi
	echo "disk $disk $sectors $ends"
	content "$disk"
	for part in "$dir"/*/partition; do
		part=${part%/*}
		[ ! -e "$part/partition" ] || content "${part##*/}"
	done
done

# The last mount hides the others. Btrfs and ZFS have no number of a block device, and may have several members.
number='' mount=''
while read -r _ _ id _ at rest; do
	[ "$at" != / ] || number=$id mount=${rest#* - }
done </proc/self/mountinfo
source=${mount#* }
source=${source%% *}
case ${mount%% *} in
btrfs)
	for member in /sys/fs/btrfs/*/devices/*; do
		[ ! -e "${member%/*}/$(name "$source")" ] || disks root "$member"
	done
	;;
zfs)
	zpool list -vHP "${source%%/*}" | while read -r member _; do
		case $member in /*) disks root "/sys/class/block/$(name "$member")" ;; esac
	done
	;;
*) disks root "/sys/dev/block/$number" ;;
esac

[ ! -e "$1" ] || sed -n '/^erasing /p' "$1" || exit
shift
n=0
for device; do
	[ ! -e "$device" ] || disks "device $n" "/sys/class/block/$(name "$device")"
	n=$((n + 1))
done
echo end yes
