package install

import (
	"context"
	_ "embed" // the script
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Disks are the writable disks of a host.
type Disks struct {
	All []Disk
	// Missing are the devices that the installer wipes, and that are not among these disks.
	Missing []string
}

// Disk is a disk with its content.
type Disk struct {
	// Wiped: the installer wipes it, or may do so.
	Wiped bool

	name string // in the kernel, which may choose another one at the next boot
	size uint64
	// contents has the content of the whole disk, and then that of each partition.
	contents []content
	// zeros: both ends have only zeros. File systems, partition tables, LVM, RAID, LUKS and ZFS all write to one of them.
	zeros bool
	// root: the running system is on it. image: it has the image with which the machine was created.
	root, image bool
	// erasing: it had no data when an installation began to erase it during this boot.
	erasing bool
}

// content is what blkid has found on a disk or a partition. Its fields may be empty.
type content struct{ kind, table, label, uuid string }

//go:embed disks.sh
var disksScript string

// Disks returns the disks of the host as they are now.
func (j *Job) Disks(ctx context.Context) (disks Disks, err error) {
	// A command of the user's may wipe any disk, and so may a disko script that comes without a list.
	wipesAll := j.Host.Settings.Install.With == "" || len(j.Config.Disks) == 0
	var devices []string
	for _, d := range j.Config.Disks {
		if d.Destroy && !wipesAll {
			devices = append(devices, d.Device)
		}
	}
	err = j.Host.Step(ctx, "install.disks", j.Host.Limits.Command, func(ctx context.Context) error {
		answer, err := j.Host.Ask(ctx, disksScript, nil, append([]string{progressFile}, devices...)...)
		if err != nil {
			return err
		}
		disks, err = parseDisks([]byte(answer), devices, wipesAll)
		return err
	})
	return disks, err
}

// RootMarks returns the marks of the disks with the running system. It leaves out a disk that cannot be recognised after
// kexec, because it has no UUID or because another disk is a copy of it.
func (ds Disks) RootMarks() (marks []tfhosts.DiskMark) {
	for _, d := range ds.All {
		mark := tfhosts.DiskMark{Size: d.size, UUIDs: d.uuids()}
		isCopy := func(other Disk) bool { return !other.root && other.has(mark) }
		if d.root && d.has(mark) && !slices.ContainsFunc(ds.All, isCopy) {
			marks = append(marks, mark)
		}
	}
	return marks
}

// FindImage records which disks have the image with these marks. If there are more of them than marks, one is a copy that may
// have data, so none counts as the image.
func (ds Disks) FindImage(marks []tfhosts.DiskMark) {
	var found []*Disk
	for i, d := range ds.All {
		if slices.ContainsFunc(marks, d.has) {
			found = append(found, &ds.All[i])
		}
	}
	for _, d := range found {
		d.image = len(found) <= len(marks)
	}
}

// has reports whether the disk has the size and all the UUIDs of a mark. It may have more: the blkid of the installer may
// know more formats than that of the image.
func (d Disk) has(mark tfhosts.DiskMark) bool {
	uuids := d.uuids()
	isGone := func(uuid string) bool { return !slices.Contains(uuids, uuid) }
	return d.size == mark.Size && len(mark.UUIDs) > 0 && !slices.ContainsFunc(mark.UUIDs, isGone)
}

// uuids returns the first UUIDs of the disk. It leaves out swap, which some systems create again at each boot.
func (d Disk) uuids() (uuids []string) {
	for _, c := range d.contents {
		if c.uuid != "" && c.kind != "swap" && len(uuids) < mostContents {
			uuids = append(uuids, c.uuid)
		}
	}
	return uuids
}

// HasData reports whether erasing the disk may lose something. Content that is unknown or cannot be read counts as data.
func (d Disk) HasData() bool {
	if d.isEmpty() || d.image || d.erasing {
		return false
	}
	volumes := d.contents
	if len(volumes) > 1 && volumes[0].kind == "" { // only the partition table
		volumes = volumes[1:]
	}
	return len(volumes) == 0 || slices.ContainsFunc(volumes, content.isData)
}

func (d Disk) isEmpty() bool { return d.zeros && slices.Equal(d.contents, []content{{}}) }

// isData reports false for swap, and for the drive on which a cloud passes its settings to cloud-init.
func (c content) isData() bool {
	isSeed := (c.kind == "iso9660" || c.kind == "vfat") && slices.Contains([]string{"cidata", "config-2"}, strings.ToLower(c.label))
	return c.kind != "swap" && !isSeed
}

// mostContents limits how many partitions of a disk are shown, or noted in its mark.
const mostContents = 16

// String returns the name, the size and the content, such as `/dev/sdb (10 GiB: ext4 "data")`.
func (d Disk) String() string {
	var parts []string
	for _, c := range d.contents {
		switch {
		case c.kind != "" && c.label != "":
			parts = append(parts, fmt.Sprintf("%s %.40q", c.kind, c.label))
		case c.kind != "":
			parts = append(parts, c.kind)
		case c.table != "":
			parts = append(parts, c.table+" partition table")
		}
	}
	text := strings.Join(parts[:min(len(parts), mostContents)], ", ")
	switch {
	case d.isEmpty():
		text = "empty"
	case len(parts) == 0:
		text = "unknown content"
	case len(parts) > mostContents:
		text += ", …"
	}
	if d.image {
		text += "; the image of the machine"
	}
	return fmt.Sprintf("/dev/%s (%s: %s)", strings.ReplaceAll(d.name, "!", "/"), humanize.IBytes(d.size), text)
}
