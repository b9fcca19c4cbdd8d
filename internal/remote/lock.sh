# The lock of a host. Activations and steps take it, so that no run changes a host while another one does.
#
# Each holder has a file in $lock_dir, or in $spare_lock_dir if that one cannot be written. Its name is
# tf-hosts.lock.BOOT.QUEUE.RUN.PID.START. A holder creates the file before it looks for others, so two runs never both go on. A file
# counts only while its process lives. With flock, which some hosts lack, a daemon that a command leaves behind would inherit the lock.
#
# The queue says what the holder changes: "system" for an activation, and for example "package" for a step.

# process sets $pid, $parent and $started for the process $1. It fails if the process has ended.
process() {
	local facts
	{ read -r facts <"/proc/$1/stat"; } 2>/dev/null || return
	pid=${facts%% *}
	# shellcheck disable=SC2086 # one argument for each field
	set -- ${facts##*) }
	[ $# -ge 20 ] || return # its name has a line break, so it is not one of our shells
	parent=$2 started=${20}
	[ "$1" != Z ]
}
# share_lock makes the calling process a holder, too. It sets $lock_file.
share_lock() {
	local pid parent started
	process self && lock_file=$lock_prefix.$pid.$started && true >"$lock_file"
}
# is_ancestor reports whether the process $1 has started this one: a command can run "tf-hosts pass".
is_ancestor() {
	local pid parent=self started
	while process "$parent"; do [ "$pid" != "$1" ] || return 0; done
	return 1
}
# may_share reports whether the file $1 is of our run $2, which orders its own work. Two activations never run together.
may_share() {
	case "$lock_prefix ${1##*/}" in *".system.$2 "*".system.$2."*) return 1 ;; esac
	case ${1##*/} in *".$2".[0-9]*) ;; *) return 1 ;; esac
}
# try_lock takes the lock until the script ends. It returns 1 if other runs hold it, and sets $holders to their process IDs, and $held
# to the file of one of them. It returns 2 if nobody holds the lock, but it cannot be written.
try_lock() { # $1 = the run, $2 = its queue, then the patterns of the queues to wait for
	local run="$1" queue="$2" boot stem dir file holder pid parent started
	shift 2
	read -r boot </proc/sys/kernel/random/boot_id
	stem=tf-hosts.lock.$boot
	for dir in "$lock_dir" ${spare_lock_dir:+"$spare_lock_dir"}; do
		lock_prefix=$dir/$stem.$queue.$run
		if { [ -d "$dir" ] || (umask 077 && mkdir -p "$dir"); } && [ ! -L "$dir" ] && [ -O "$dir" ] && share_lock; then break; fi 2>/dev/null
		lock_file=
	done
	trap '[ -z "$lock_file" ] || rm -f "$lock_file"' EXIT
	holders='' held=''
	for queue; do
		# shellcheck disable=SC2231 # a queue is a pattern
		for file in "$lock_dir/$stem".$queue.* "${spare_lock_dir:-$lock_dir.none}/$stem".$queue.*; do
			if [ -L "$file" ] || [ ! -O "$file" ]; then continue; fi
			holder=${file%.*}
			holder=${holder##*.}
			if ! process "$holder" || [ "$started" != "${file##*.}" ]; then rm -f "$file"
			elif [ "$file" != "$lock_file" ] && ! may_share "$file" "$run" && ! is_ancestor "$holder"; then
				# shellcheck disable=SC2034 # for the caller
				holders="$holders $holder" held=$file
			fi
		done
	done
	if [ -n "$holders" ]; then
		[ -z "$lock_file" ] || rm -f "$lock_file"
		lock_file=
		return 1
	fi
	[ -n "$lock_file" ] || return 2
}
