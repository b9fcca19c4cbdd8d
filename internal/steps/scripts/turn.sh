# Ends the whole batch if another run than $run still works in the queue $queue, and prints $busy and its process ID.
#
# Each process that works has an empty file, with its ID and start time in the name. It creates the file before it looks
# for others, so two runs never both go on. A file counts only while that process lives. With flock, which some hosts
# lack, a daemon that a command leaves behind would inherit the lock.

# process sets $pid, $parent and $started for the process $1. It fails if the process has ended.
process() {
	local facts
	{ read -r facts <"/proc/$1/stat"; } 2>/dev/null || return
	pid=${facts%% *}
	# shellcheck disable=SC2086 # one argument for each field
	set -- ${facts##*) }
	parent=$2 started=${20}
	[ "$1" != Z ]
}
# join_queue creates the file of the calling process.
join_queue() { process self && true >"$turns/$queue.$run.$pid.$started"; }
# is_ancestor reports whether the process $1 has started this one: a command can run "tf-hosts pass".
is_ancestor() {
	parent=self
	while process "$parent"; do [ "$pid" != "$1" ] || return 0; done
	return 1
}
take_turn() {
	local boot dir file holder
	read -r boot </proc/sys/kernel/random/boot_id
	queue=$boot.$queue turns=
	# The second directory is for a login without a home, and for a command that cleans up a full disk.
	set -- "$state_dir/running" "/dev/shm/tf-hosts-running-$(id -u)"
	for dir; do
		turns=$dir
		if { [ -d "$dir" ] || mkdir -p "$dir"; } && [ ! -L "$dir" ] && [ -O "$dir" ] && join_queue; then break; fi 2>/dev/null
		turns=
	done
	[ -n "$turns" ] || fail "the step was not started, because this login can write neither to $1 nor to $2"
	turn_file=$turns/$queue.$run.$pid.$started
	trap 'rm -f "$turn_file"' EXIT
	for file in "$1/$queue".* "$2/$queue".*; do
		[ ! -L "$file" ] && [ -O "$file" ] || continue
		holder=${file%.*}
		holder=${holder##*.}
		if ! process "$holder" || [ "$started" != "${file##*.}" ]; then rm -f "$file"
		elif [ "${file##*/}" != "$queue.$run.$holder.$started" ] && ! is_ancestor "$holder"; then
			echo "$busy $holder"
			exit 0
		fi
	done
}
take_turn
