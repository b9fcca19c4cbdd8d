# The guard on the host. $1 is what to do, and $2 the ID of the trial that the caller knows, or empty. The functions at
# the end explain the other arguments. Each line of the output begins with a word; see Guard.ask.
#
# $guard has these files:
#
#   saved/NUMBER/   an entry: what was saved before one step; see items.sh
#   ID.STATE        the trial, with its deadline and its time limit in seconds. A rename changes its state: from armed to
#                   confirmed, or to undoing and then to rolled_back or rollback_failed. Only one of two renames can win,
#                   and a rename works on a full disk.
#   ID.log          what the rollback did. ID.reported exists once a run has shown that.
#   guard.sh        this program, for the watcher, which rolls back when the deadline has passed

guard=$state_dir/guard verb=$1 trial=$2 word=guard$$
boot_unit=tf-hosts-guard.service
shift 2

lock() { ! command -v flock >/dev/null || { exec 6<"$guard" && flock 6; }; }
unlock() { exec 6<&-; }
pause() { sleep 0.05 2>/dev/null || sleep 1; }
is() { [ -n "$trial" ] && [ -e "$guard/$trial.$1" ]; }
become() { mv "$guard/$trial.$1" "$guard/$trial.$2" 2>/dev/null && { sync "$guard/" 2>/dev/null || sync; }; }
# read_clock sets $now to the seconds since the boot, which setting the time does not change.
read_clock() { IFS=. read -r now _ </proc/uptime; }
# extend moves the deadline to $1 seconds from now. It overwrites the file, which needs no free space.
extend() {
	read_clock
	printf '%12d %12d\n' $((now + $1)) "$1" 1<>"$guard/$trial.armed"
}
# find_trial sets $trial to the trial that has not ended, or to nothing.
find_trial() {
	trial=
	for file in "$guard"/*.armed "$guard"/*.undoing; do
		[ ! -e "$file" ] || { trial=${file##*/} && trial=${trial%.*}; }
	done
}

is_watched() { read -r pid <"$guard/$trial.pid" && [ "/proc/$pid/fd/7" -ef "$guard" ]; } 2>/dev/null
# is_overdue reports whether the trial has outlived its deadline without a watcher, for example because the host was off. It sets $due to
# that deadline, in seconds since 1970.
is_overdue() {
	set -- "$guard/$trial.armed"
	is armed || set -- "$guard/$trial.undoing"
	[ -e "$1" ] && ! is_watched && read -r _ limit <"$1" && due=$(stat -c %Y "$1") || return
	due=$((due + limit))
	[ "$(date +%s)" -gt "$due" ]
}
# keep_later_files takes the files out of an overdue trial that somebody has changed since, for example from a rescue system.
keep_later_files() { ! is_overdue || run_phase forget "$guard"/saved/*; }
is_root() { [ "$(id -u)" = 0 ]; }
# launch starts the watcher, unless it runs, and waits until it does.
launch() {
	! is_watched || return 0
	if has_systemd && is_root; then
		systemd-run --quiet --collect --unit="tf-hosts-guard-$trial-$$" --description="tf-hosts: guard of the login" \
			-p Restart=on-abnormal -p KillMode=process /bin/sh "$guard/guard.sh" watch "$trial" || return
	else
		(login_environment && exec setsid /bin/sh "$guard/guard.sh" watch "$trial") </dev/null >/dev/null 2>&1 6<&- &
	fi
	read_clock
	end=$((now + 60))
	until is_watched || { ! is armed && ! is undoing; }; do
		read_clock
		[ "$now" -lt "$end" ] || return
		pause
	done
}
# NixOS has a read-only /etc/systemd/system.
unit_dirs='/etc/systemd/system /etc/systemd/system.attached'
# watch_after_boot makes the next boot start the watcher.
watch_after_boot() {
	has_systemd && is_root || return
	for dir in $unit_dirs; do
		add_boot_unit "$dir" "$boot_unit" 'guard of the login' \
			"RequiresMountsFor=$guard" After=systemd-remount-fs.service Conflicts=shutdown.target Before=shutdown.target \
			'[Service]' "ExecStart=/bin/sh $guard/guard.sh boot -" Restart=on-abnormal KillMode=process 2>/dev/null && return
	done
	return 1
}
# disarm removes what only a trial needs.
disarm() {
	for dir in $unit_dirs; do
		[ ! -e "$dir/$boot_unit" ] || ! is_root || remove_boot_unit "$dir" "$boot_unit"
	done
	rm -f "$guard/spare" "$guard/guard.sh" "$guard"/*.pid
}
arm() {
	drop_outdated
	find "$guard/" -maxdepth 1 -type f -mtime +30 -exec rm -f {} +
	trial=$1
	printf '%s\n' "${program:?}" >"$guard/guard.sh" && head -c 262144 /dev/urandom >"$guard/spare" && extend "$2" && launch || {
		rm -f "$guard/$trial.armed"
		disarm
		return 1
	}
	watch_after_boot || echo volatile
}

# A login proves nothing about a file that its service has not loaded yet. Such an entry outlives the confirmation, and
# is part of the next trial, in which a handler or a reboot may load the file. If the service of a file is not known,
# its entry is kept only if $1 is not "complete", so that a handler may still be due.
keep_unloaded() {
	for one in "$guard"/saved/*; do
		if is_unloaded "$one" && { [ "$1" != complete ] || [ "$(wc -l <"$one/stamp")" -gt 1 ]; } &&
			sum=$(run_phase sum "$one") && [ "$sum" != "$(cat "$one/before")" ]; then
			printf '%s\n' "$sum" >"$one/after"
			[ "$1" != complete ] || [ -e "$one/warned" ] || sed 's/^/unloaded /' "$one/name" | tee "$one/warned"
		else
			rm -rf "$one"
		fi
	done
}
stamp() { cat /proc/sys/kernel/random/boot_id && run_phase stamp "$1"; }
is_unloaded() { [ -e "$1/stamp" ] && [ "$(stamp "$1")" = "$(cat "$1/stamp")" ]; }
is_for_sshd() { grep -q '^sshd ' "$1/stamp"; }
# drop_outdated removes the entries of earlier trials whose files were loaded or changed since. Only sshd shows
# that reliably, so the other entries expire.
drop_outdated() {
	for one in "$guard"/saved/*; do
		[ -e "$one" ] || continue
		[ -e "$one/after" ] && is_unloaded "$one" && [ "$(run_phase sum "$one")" = "$(cat "$one/after")" ] &&
			{ is_for_sshd "$one" || [ -n "$(find "$one/stamp" -mtime -7)" ]; } || rm -rf "$one"
	done
}

roll_back() {
	rm -f "$guard/spare"
	result=rolled_back
	said=$(undo_entries 2>&1) || result=rollback_failed
	printf '%s\n' "$said" | uniq | tee -a "$guard/$trial.log"
	sync
	become undoing "$result"
	# After a failure, somebody at the console may need the copies.
	if [ "$result" = rolled_back ]; then rm -rf "$guard/saved"; else mv "$guard/saved" "$guard/$trial.saved"; fi
	disarm
}
undo_entries() {
	set --
	for one in "$guard"/saved/*; do
		[ -f "$one/items" ] || continue
		set -- "$one" "$@"
		sed 's/^/undoing: /' "$one/name"
	done
	undone=y
	run_phase restore "$@" || undone=
	! has_systemd || ! grep -qs '^item unit ' "$guard"/saved/*/items || ctl daemon-reload || undone=
	run_phase stop "$guard"/saved/* || undone=
	run_phase start "$guard"/saved/* || undone=
	[ -n "$undone" ]
}

# is_between_boots reports whether the host is starting or going down, so that nobody can log in whatever the steps did.
is_between_boots() {
	[ -e /run/systemd/shutdown/scheduled ] && [ -e /run/nologin ] && return
	[ "$verb" = boot ] || return
	case $(systemctl is-system-running 2>/dev/null) in initializing | starting) ;; *) verb='watch' && return 1 ;; esac
}
do_watch() {
	# The open directory stays the same if a step mounts something over it.
	exec 7<"$guard" && guard=/proc/$$/fd/7
	printf '%-12d\n' $$ 1<>"$guard/$trial.pid"
	patience=600 earliest=0
	while is armed; do
		read_clock
		if [ "$patience" -gt 0 ] && is_between_boots; then patience=$((patience - 1)) earliest=$((now + 30)); fi
		lock
		{ read -r deadline _ <"$guard/$trial.armed"; } 2>/dev/null || deadline=0
		[ "$now" -le "$deadline" ] || [ "$now" -le "$earliest" ] || become armed undoing
		unlock
		! is armed || sleep 1
	done
	lock
	! is undoing || roll_back
}
# After a boot, the trial goes on. A run that is still alive logs in again and renews it.
# A switch of NixOS starts the unit again without a boot, while the watcher still runs.
do_boot() {
	find_trial
	[ -n "$trial" ] || { disarm; return; }
	! is_watched || return 0
	keep_later_files
	if is armed; then
		read -r _ limit <"$guard/$trial.armed"
		extend "${limit:-90}"
	fi
	do_watch
}

# do_begin finds the trial of another run, and the entries that were kept. It closes an overdue trial: the login works, and a rollback
# of this run must not undo what people have done since.
do_begin() {
	[ -n "$trial" ] || find_trial
	if is_overdue; then
		! is undoing || mv "$guard/saved" "$guard/unfinished-$trial.saved" # as after a failed rollback
		rm -rf "$guard/saved" "$guard/$trial".* || fail "the trial of an earlier run could not be removed from $guard"
		disarm
		trial=
		echo closed
	fi
	[ -n "$trial" ] || drop_outdated
}
# do_save starts a trial with the ID $1, unless there is one. $2 is the time limit. If there are items in $3, it saves them
# for the step with the name $4. $5 is the mark of the step if a service still has to load its file.
do_save() {
	if [ -z "$trial" ] || is confirmed; then
		find_trial
		[ -n "$trial" ] || arm "$1" "$2" || fail "the guard could not be started"
	fi
	is armed || return 0
	extend "$2" && launch || fail "the guard could not be started"
	number=10000
	for one in "$guard"/saved/*; do [ ! -e "$one" ] || number=$((${one##*/} + 1)); done
	one=$guard/saving
	[ -z "$3" ] || {
		rm -rf "$one" && mkdir -p "$one" "$guard/saved" && printf '%s\n' "$3" >"$one/items" && printf '%s\n' "$4" >"$one/name" &&
			run_phase save "$one" &&
			{ [ -z "$5" ] || { printf '%s\n' "$5" >"$one/mark" && stamp "$one" >"$one/stamp" && run_phase sum "$one" >"$one/before"; }; } &&
			{ sync "$one"/* "$one" 2>/dev/null || sync; } && mv "$one" "$guard/saved/$number"
	} || {
		rm -rf "$one"
		fail "what the step changes could not be saved in $guard"
	}
	sync "$guard/guard.sh" "$guard/$trial.armed" "$guard/saved" "$guard" "$state_dir" 2>/dev/null || sync
}
# do_renew gives the trial $1 more seconds.
do_renew() { ! is armed || { extend "$1" && launch; }; }
# do_confirm ends the trial. $1 is that of keep_unloaded.
do_confirm() {
	if ! is armed; then
		[ -z "$trial" ] && (find_trial && [ -z "$trial" ]) || return 0
		drop_outdated
	elif ! said=$(run_phase check "$guard"/saved/* 2>&1); then
		echo invalid
		printf '%s\n' "$said" | sed '/^failed: /d' >>"$guard/$trial.log"
		do_undo
		return
	else
		become armed confirmed || return 0
		disarm
	fi
	keep_unloaded "$1"
}
do_undo() { ! is armed || become armed undoing; }

# report waits until a rollback has ended, and prints the state of the trial.
report() {
	while is undoing; do
		launch || fail "the rollback could not be started"
		pause
	done
	state=lost
	for one in armed confirmed rolled_back rollback_failed; do ! is $one || state=$one; done
	[ -z "$trial" ] || printf 'trial %s\nstate %s\n' "$trial" "$state"
	! is log || { sed 's/^/log /' "$guard/$trial.log" && touch "$guard/$trial.reported"; }
	for one in "$guard"/saved/*/mark; do ! { read -r mark <"$one"; } 2>/dev/null || echo "kept $mark"; done
}

case $verb in
watch | boot) "do_$verb" ;;
*)
	[ "$verb" != save ] || mkdir -p "$guard" || fail "$guard could not be created"
	if [ -w "$guard" ]; then
		lock
		keep_later_files
		"do_$verb" "$@"
		unlock
	fi
	report
	[ "$verb" != begin ] || describe_login "$@"
	;;
esac
