package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// machineFunctions describe a machine below the current directory. Its devices are files, and sys has the parts of sysfs
// that Documentation/ABI/stable/sysfs-block of Linux describes.
const machineFunctions = `
mkdir -p dev/disk/by-id sys/block sys/class/block sys/dev/block sys/fs proc/self
device() { # NAME DIRECTORY
	truncate -s 4M "dev/$1" && mkdir -p "sys/devices/$2/slaves" && ln -s "$PWD/sys/devices/$2" "sys/class/block/$1"
	echo 8192 >"sys/devices/$2/size" && echo 0 >"sys/devices/$2/ro"
}
disk() { for name; do device "$name" "$name" && ln -s "../devices/$name" sys/block; done; }
# The table has the signature of an MBR, and no entries: the script takes the partitions from the kernel.
part() { device "$1$2" "$1/$1$2" && echo "$2" >"sys/devices/$1/$1$2/partition" && put "$1" 510 '\125\252'; }
stack() { top=$1 && disk "$top" && shift && for name; do ln -s "$PWD/sys/class/block/$name" "sys/devices/$top/slaves"; done; }
put() { printf "$3" | dd of="dev/$1" bs=1 seek="$2" conv=notrunc 2>/dev/null; }
ext4() { name=$1 && shift && mkfs.ext4 -qF "$@" "dev/$name"; }
mounted() { printf '1 0 0:1 / / rw - rootfs none rw\n2 1 %s / / rw shared:1 - %s %s rw\n3 2 0:9 / /run rw - tmpfs tmpfs rw\n' "$@" >proc/self/mountinfo; }
root() { ln -sfn "$PWD/sys/class/block/$1" sys/dev/block/8:1 && mounted 8:1 ext4 /dev/root; }
program() { mkdir -p bin && printf '#!/bin/sh\n%s\n' "$2" >"bin/$1" && chmod +x "bin/$1"; }
mounted 0:2 tmpfs tmpfs
`

// debian is the disk of a cloud image, and the system runs from it.
const debian = "disk sda; part sda 1; part sda 14; ext4 sda1 -U 11111111-1111-1111-1111-111111111111; root sda1\n"

// disksOf runs disks.sh on a machine that a script describes. Without devices, the installer wipes all disks.
func disksOf(t *testing.T, machine string, devices ...string) Disks {
	t.Helper()
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	run := func(script string, args ...string) []byte {
		t.Helper()
		cmd := exec.Command("sh", append([]string{"-c", script, "sh"}, args...)...)
		cmd.Dir, cmd.Stderr = dir, t.Output()
		cmd.Env = append(os.Environ(), "PATH="+dir+"/bin:"+os.Getenv("PATH")+":/usr/sbin:/sbin")
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return out
	}
	run("set -e\n" + machineFunctions + machine)
	args := []string{dir + "/progress"}
	for _, device := range devices {
		args = append(args, dir+device)
	}
	// The script must not see a disk of this machine.
	below := strings.NewReplacer("/dev/null", "/dev/null", "/sys/dev/", dir+"/sys/dev/", "/dev/", dir+"/dev/", "/sys/", dir+"/sys/", "/proc/", dir+"/proc/")
	disks, err := parseDisks(run(below.Replace(disksScript), args...), devices, len(devices) == 0)
	if err != nil {
		t.Fatal(err)
	}
	return disks
}

// atRisk returns the names of the disks whose data the installer would erase, and the missing devices.
func atRisk(disks Disks, image []tfhosts.DiskMark) string {
	disks.FindImage(image)
	var names []string
	for _, d := range disks.All {
		if d.Wiped && d.HasData() {
			names = append(names, d.name)
		}
	}
	return strings.Join(append(names, disks.Missing...), " ")
}

func requireDiskTools(t *testing.T) {
	for _, name := range []string{"blkid", "mkfs.ext4", "mkswap"} {
		fleettest.Tool(t, name)
	}
}

func TestWhichDisksHaveData(t *testing.T) {
	requireDiskTools(t)
	// Stand-ins for formats whose tools need root. The lines are those of util-linux.
	const members = `program blkid 'case $2 in
*sdb) echo "$2: UUID=\"b\" TYPE=\"$(cat type)\"" ;;
*sdc) echo "$2: UUID=\"b\" TYPE=\"$(cat type)\"" ;;
*sdd) echo "$2: UUID=\"d\" TYPE=\"$(cat type)\"" ;;
esac'; disk sdb sdc sdd
`
	for _, c := range []struct {
		name, machine string
		devices       []string
		want          string
	}{
		{name: "only the image", machine: debian},
		{name: "an empty volume", machine: debian + "disk sdb"},
		{name: "a file system", machine: debian + "disk sdb; ext4 sdb", want: "sdb"},
		{name: "a file system in a partition", machine: debian + "disk sdb; part sdb 1; ext4 sdb1", want: "sdb"},
		{name: "a partition of an unknown format", machine: debian + "disk sdb; part sdb 1", want: "sdb"},
		{name: "only a partition table", machine: debian + `disk sdb; put sdb 510 '\125\252'`, want: "sdb"},
		{name: "LUKS", machine: debian + `disk sdb; put sdb 0 'LUKS\272\276\0\1'`, want: "sdb"},
		{name: "unknown bytes at the start", machine: debian + "disk sdb; put sdb 65536 x", want: "sdb"},
		{name: "unknown bytes at the end, as of old RAID", machine: debian + "disk sdb; put sdb 4128768 x", want: "sdb"},
		{name: "a disk that cannot be read", machine: debian + "disk sdb; : >dev/sdb", want: "sdb"},
		{name: "swap", machine: debian + "disk sdb sdc; part sdc 1; chmod 600 dev/sd*; mkswap dev/sdb; mkswap dev/sdc1"},
		{name: "swap beside data", machine: debian + "disk sdb; part sdb 1; part sdb 2; chmod 600 dev/sd*; mkswap dev/sdb1; ext4 sdb2", want: "sdb"},
		{name: "the drive of cloud-init", machine: debian + `disk sdb; put sdb 32768 '\1CD001\1'; put sdb 32808 'cidata                          '`},
		{name: "data with the label of that drive", machine: debian + "disk sdb; ext4 sdb -L cidata", want: "sdb"},
		{name: "a CD-ROM, a loop device and a read-only disk", machine: debian + "disk sr0 loop0 sdb; ext4 sr0; ext4 loop0; ext4 sdb; echo 1 >sys/block/sdb/ro"},
		{name: "a rescue system in memory", machine: debian + "mounted 0:2 overlay overlay", want: "sda"},
		{name: "a rescue system on another disk", machine: debian + "disk sdb; ext4 sdb; root sdb", want: "sda"},
		{name: "a copy of the image", machine: debian + "disk sdb; part sdb 1; cp dev/sda1 dev/sdb1", want: "sda sdb"},
		{name: "no blkid", machine: debian + "disk sdb sdc; ext4 sdb; program blkid 'exit 127'", want: "sda sdb"},
		{name: "a root on LVM on RAID", machine: members + "echo linux_raid_member >type; stack md0 sdb sdc; stack dm-0 md0; root dm-0", want: "sdd"},
		{name: "LVM beside the root", machine: members + "echo LVM2_member >type; stack dm-0 sdd; stack dm-1 sdb sdc; root dm-0", want: "sdb sdc"},
		{name: "a root on Btrfs", want: "sdd", machine: members + `echo btrfs >type; mounted 0:30 btrfs "$PWD/dev/sdb"
			mkdir -p sys/fs/btrfs/b/devices sys/fs/btrfs/d/devices
			ln -s "$PWD"/sys/block/sd[bc] sys/fs/btrfs/b/devices; ln -s "$PWD/sys/block/sdd" sys/fs/btrfs/d/devices`},
		{name: "a root on ZFS", want: "sdd", machine: members + `echo zfs_member >type; mounted 0:30 zfs rpool/root
			program zpool '[ "$3" = rpool ] && printf "rpool\t8M\n\tmirror-0\t8M\n\t$PWD/dev/sdb\t-\n\t$PWD/dev/sdc\t-\n"'`},
		{name: "an interrupted run has formatted a volume", machine: debian + "disk sdb sdc; ext4 sdb; ext4 sdc; echo erasing sdb >progress", want: "sdc"},
		{name: "disko leaves the volume out", machine: debian + "disk sdb; ext4 sdb", devices: []string{"/dev/sda"}},
		{
			name: "disko has a link to the volume", machine: debian + "disk sdb; ext4 sdb; ln -s ../../sdb dev/disk/by-id/volume",
			devices: []string{"/dev/sda", "/dev/disk/by-id/volume"}, want: "sdb",
		},
		{name: "disko has a partition of the volume", machine: debian + "disk sdb; part sdb 1; ext4 sdb1", devices: []string{"/dev/sdb1"}, want: "sdb"},
		{name: "disko has a device that is missing", machine: debian, devices: []string{"/dev/sda", "/dev/vda"}, want: "/dev/vda"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			disks := disksOf(t, c.machine, c.devices...)
			if got := atRisk(disks, disks.RootMarks()); got != c.want {
				t.Errorf("at risk: %q, want %q; the disks are %v", got, c.want, disks.All)
			}
		})
	}
}

// BusyBox has another blkid, and other programs for the rest of the script.
func TestDisksWithBusyBox(t *testing.T) {
	requireDiskTools(t)
	busybox := fleettest.Tool(t, "busybox")
	disks := disksOf(t, debian+`disk sdb sdc; ext4 sdb
		for name in dd tr wc head readlink sed; do program $name "exec `+busybox+` $name \"\$@\""; done
		program blkid '[ $2 = "${2%sda1}" ] || echo "$2: UUID=\"1111\" TYPE=\"ext4\""'`)
	if got := atRisk(disks, disks.RootMarks()); got != "sdb" {
		t.Errorf("at risk: %q, want sdb; the disks are %v", got, disks.All)
	}
}

func TestImageIsRecognisedAfterKexec(t *testing.T) {
	requireDiskTools(t)
	image := disksOf(t, debian).RootMarks()
	const renamed = "disk vdb; part vdb 1; ext4 vdb1 -U 11111111-1111-1111-1111-111111111111\n"
	for _, c := range []struct{ name, machine, want string }{
		{"it has another name", renamed, ""},
		{"a volume has its name", renamed + "disk sda; ext4 sda", "sda"},
		{"somebody has formatted it", renamed + "ext4 vdb1", "vdb"},
		{"somebody has formatted it, and runs from it", renamed + "ext4 vdb1; root vdb1", "vdb"},
		{"somebody has attached a copy", renamed + "disk vdc; cp dev/vdb1 dev/vdc", "vdb vdc"},
		{"only a larger copy is left", renamed + "echo 16384 >sys/block/vdb/size", "vdb"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			if got := atRisk(disksOf(t, c.machine), image); got != c.want {
				t.Errorf("at risk: %q, want %q", got, c.want)
			}
		})
	}
}

func TestDiskNamesItsSizeAndContent(t *testing.T) {
	requireDiskTools(t)
	disks := disksOf(t, debian+"disk sdb sdc sdd; ext4 sdb -L 'my data'; put sdd 0 x")
	disks.FindImage(disks.RootMarks())
	var got []string
	for _, d := range disks.All {
		got = append(got, d.String())
	}
	want := []string{
		"/dev/sda (4.0 MiB: dos partition table, ext4; the image of the machine)", `/dev/sdb (4.0 MiB: ext4 "my data")`,
		"/dev/sdc (4.0 MiB: empty)", "/dev/sdd (4.0 MiB: unknown content)",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
