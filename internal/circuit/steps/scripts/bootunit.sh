# A guard uses these functions to go on after a power cut. $1 is a directory of units, and $2 the name of a unit.

# add_boot_unit makes the next boot start a unit, even if that boot gets no further than mounting the disks.
add_boot_unit() ( # $3 = its description, then its other lines
	dir=$1 unit=$2 description=$3
	shift 3
	umask 022
	mkdir -p "$dir/sysinit.target.wants" &&
		printf '%s\n' '[Unit]' "Description=tf-hosts: $description" DefaultDependencies=no "$@" >"$dir/$unit" &&
		ln -sfn "../$unit" "$dir/sysinit.target.wants/$unit" &&
		{ sync "$dir/$unit" "$dir" "$dir/sysinit.target.wants" 2>/dev/null || sync; }
)
remove_boot_unit() { rm -f "$1/sysinit.target.wants/$2" "$1/$2"; }
