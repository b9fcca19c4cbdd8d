# Activates a NixOS system. This runs on the host in a systemd unit of its own, so it goes on if the deployer's connection ends.
#
# An activation goes through phases. Except for confirm and committed, each is on the disk before its change begins, so "settle" knows
# after a kill or a power cut what there is to complete or to undo. TestTransitions has a case for each row.
#
#   FROM       TO         WHEN
#   start      end        the host is locked, the checks fail, or another run has activated the system meanwhile
#   start      test       the system gets a trial by a switch
#   start      arm        the system gets a trial by a boot
#   start      profile    there is no guard, or the action is boot
#   start      set        the checks allow only a boot
#   start      back       the same, but a key cannot be written
#
#   test       confirm    the system runs
#   test       set        nobody has to confirm it, or only a boot can start it
#   test       committed  nobody has to confirm it, and the action is test or keys
#   test       end        nothing was activated
#   test       back       the switch has failed, or the activation was killed
#
#   arm        trial      both boot entries are written
#   arm        end        they cannot be written
#   arm        back       the host has restarted
#   trial      booted     the deployer has logged in to the new boot
#   trial      end        nobody has rebooted the host
#   trial      back       the new system did not boot, or nobody has logged in
#   booted     confirm    the boot has ended
#   booted     back       the activation script has failed
#
#   confirm    set        the deployer has confirmed the system
#   confirm    committed  the same, and the action is test or keys
#   confirm    back       the deployer has rejected it, the deadline has passed, or the activation was killed
#   set        boot       the profile is set
#   set        back       it cannot be set
#   boot       committed  the boot default is set
#   boot       set        the activation was killed, and the new system still runs
#   boot       back-boot  it cannot be set, or the host has restarted into the old system
#   committed  end        always
#
#   profile    switch     the profile is set
#   profile    back       it cannot be set
#   switch     end        the switch has succeeded, or has activated nothing
#   switch     set        only a boot can start the system
#   switch     back-boot  the switch has failed, or the activation was killed
#
#   back       end        the running system and the profile are restored, or cannot be
#   back       back-boot  the host has left a trial boot; see below
#   back-boot  end        the boot default is restored too, or cannot be
#
# Four rules apply to every phase:
#
#   - If somebody else has switched the host, the activation ends as superseded instead of rolling back.
#   - If the host has restarted into the new system, and that is its profile, the activation ends as deployed.
#   - With keys, each success passes through committed, from which on the new keys stay.
#   - After a failed trial boot, back-boot replaces back if the system that the host returns to is not its profile and boot default.
#
# The host does not judge its units. It stores their facts before the change, and stays marked as unchecked until a deployer has judged them.
#
# lines.sh, systems.sh, bootdefault.sh, script.sh, units.sh, log.sh, history.sh, lock.sh, deployer.sh, launch.sh, keys.sh, entries.sh,
# boot.sh, bootunit.sh, accounts.sh and previous.sh come before this text.
#
# usage: activate.sh run RECORD | settle RECORD | settle-held RECORD REASON | resume RECORD | wake RECORD | accounts RECORD
#
# "run" activates the system. "settle" ends an activation whose process is gone: it completes it, or rolls back.
# "settle-held" is the same for a caller that holds the lock. "resume" continues in a trial boot, and "wake" starts
# "settle" after one; see boot.sh. "accounts" restores the passwords at a boot; see accounts.sh.
#
# RECORD is the name of a directory in memory; see records.sh. Its file "record" has lines of the form "KEY VALUE", and only
# grows. Each line also goes to a copy on disk, which survives a reboot. This script has each key as a variable, so a
# rollback does not have to read or write any of its files. The keys:
#
#   new action inhibitor rollback               the new system, and how to activate it
#   keys                                        true if keys come with it; the action "keys" activates the running system
#   undo                                        the system that "tf-hosts rollback --last" would restore; see previous.sh
#   unattended                                  true if the trial needs no confirmation
#   lacked replaced                             yes if one of these keys was missing; yes if one was different
#   last_activation                             how the last activation script before this one has ended; see records.sh
#   install                                     1 if the boot loader is installed again, also by a rollback
#   run who deployer                            the run, for the lock and for people, and how to recognise its process
#   details                                     the JSON for the history
#   guard limit check units wait checks         times in seconds
#   old oldgen olddefault oldboot               what the host had before: the running system, the generation of the
#                                               profile, the boot default, and the boot
#   failed_before                               the units that a new key does not restart; see keys.sh
#   runs boots                                  what to run and to boot: the new system, or its specialisation with the
#                                               name of the one that the host ran or booted by default
#   oldbase                                     the old system, or its parent if it is a specialisation
#   phase                                       how far the activation has come
#   code unstarted                              the exit code of the switch, and the units that it could not start
#   verdict kind                                the result: WORD REASON; the kind of the reason
#
# The other files of the directory:
#
#   used                                        exists once the activation has begun: a record is used once
#   log journal                                 the output of the activation, and of a trial boot that failed
#   cause                                       the part of the log that led to a rollback, or with a failed script
#   decision decided                            confirmed or expired, set once; the uptime when the host decided
#   renewed                                     the uptime when the deployer last renewed the deadline
#   why                                         why the deployer wants the host to roll back
#   keyless                                     asks the deployer for the keys after a failed trial boot
#   reader.* pipe.* read                        who waits for the result, and whether somebody has read it
#
# A reason may begin with a kind in brackets, such as "[timeout]". The deployer chooses its hint by that, and never by the words. Kind in
# guard.go lists them.
#
# Besides the keys, functions share only the variables that their comments name, and these:
#
#   status, logged, busy          of the last switch: its exit code, where its output begins, and what has kept it waiting
#   unchecked, patience           for the next switch: skip its checks, and the seconds to wait for another one
#   locked, waited, entered       this process has the lock, the seconds until it got it, and the history has its entry
#   unsynced                      patterns of further files that the next put writes to the disk
#   default                       the boot default before the switch
#   placed, key_error, retried, returned   see keys.sh
#   reason                        why commit has failed, or why the activation is settled
#
# Processes are the most expensive part of an activation for the host, so the usual path starts few of them.
set -u
verb=$1 record=$2 reason=${3-the unit ended: ${SERVICE_RESULT:-it was gone}}
P=/nix/var/nix/profiles/system
lock_dir=/run/ # a switch may mount over any directory below it
ROOTS=/nix/var/nix/gcroots/tf-hosts
LEFT=/nix/var/tf-hosts-left-specialisation
SPARE=/nix/var/tf-hosts-spare RUN_SPARE=/run/tf-hosts-spare
# systemd runs "settle" after each activation, and most of them have a result.
load_record "$record" && [ -z "$verdict" ] || exit 0
read -r boot </proc/sys/kernel/random/boot_id

cur() { cd -P /run/current-system 2>/dev/null && pwd -P; }

profile() { unwrap "$P" && echo "$base"; }

# Use the tools of the system that runs now, because the switch changes the links.
PATH=$(cur)/sw/bin:/nix/var/nix/profiles/default/bin:${PATH-}:/usr/sbin:/usr/bin:/sbin:/bin
HOME=/root
export PATH HOME
unchecked='' busy='' locked='' logged=0 key_error='' retried='' entered='' returned='' unsynced=''

# reserve takes blocks and inodes. A switch may fill the disk, and both the profile and a rollback need a little of it.
# A rollback also needs 16 MiB in /run, or systemd refuses to reload. If /run is nearly full, the switch needs them first.
reserve() {
	local room piece
	room=$(stat -f -c '%a %S' /run) && [ $((${room% *} * ${room#* } >> 20)) -ge 64 ] && fallocate -l 20M "$RUN_SPARE" 2>/dev/null
	for piece in 1 2 3 4 5 6 7 8 9 a b c d e f; do true >"$SPARE.$piece" || return; done
	head -c 524288 /dev/urandom >"$SPARE.0"
}

# spare frees what reserve took. It fails if nothing is left.
spare() { [ -n "$locked" ] && [ -e "$SPARE.1" ] && rm -f "$SPARE".* "$RUN_SPARE"; }

# uncover removes mounts from the directory of the record, which belongs to this activation alone.
uncover() {
	# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
	until [ "$D/log" -ef "/proc/$$/fd/1" ] && [ -w "$D" ]; do umount -l "$D" 2>/dev/null || break; done
}

# note sets a variable and adds it to the record. The next put saves it on disk.
note() { # $1 = key, $2 = value
	one_line "$2"
	eval "$1=\$one_line"
	unsaved="${unsaved-}
$1 $one_line"
	echo "$1 $2" >>"$D/record"
}

# put is like note, but first saves the record on disk, and fails if it cannot.
put() {
	local saved
	save "$@" || { spare && save "$@"; }
	saved=$?
	note "$@"
	[ "$saved" = 0 ] && unsaved='' unsynced=''
}

# shellcheck disable=SC2086 # patterns
save() { one_line "$2" && printf '%s\n' "${unsaved-}" "$1 $one_line" >>"$COPY" && keep "$COPY" "${COPY%/*}" ${entered:+"$HISTORY"} $unsynced; }

# Older versions of sync take no files.
keep() { sync "$@" 2>/dev/null || sync; }

# end_entry writes the verdict to the entry that observe has begun in the history. An activation goes on if its history
# cannot be written.
end_entry() { # $1 = the first word of the result
	case $1 in
	deployed) [ "$action" != boot ] || [ "$oldbase" = "$new" ] || set -- reboot_pending ;;
	degraded | reboot_pending | rolled_back | rollback_failed | locked) ;;
	superseded) return 0 ;; # the entry stays one that was cut off
	*) set -- check_refused ;;
	esac
	add_history "$HISTORY" "$record" "$1" && entered=yes
}

# finish ends the activation with a result.
finish() { # $1 = WORD REASON
	local word="${1%% *}" text="${1#* \[}" root="$ROOTS/old"
	if [ "$1" = "$word [$text" ]; then
		note kind "${text%%\] *}"
		set -- "$word ${text#*\] }"
	fi
	[ "$word" != rollback_failed ] || root=''
	[ -z "$locked" ] || rm -f "$SPARE".* "$RUN_SPARE" ${root:+"$root"}
	uncover
	end_keys "$1"
	if ! among "$word" 'deployed degraded rolled_back rollback_failed'; then
		unmark
	elif [ -e "$UNCHECKED" ]; then
		read_uptime && echo ended "$boot" "$uptime" >>"$UNCHECKED"
	fi
	if among "$word" 'rollback_failed superseded' && rescue_accounts; then set -- "$1; the earlier passwords are in $rescued"; else forget_accounts; fi
	[ -z "$fallback" ] || end_trial "$word"
	[ -z "$oldboot" ] || end_entry "$word"
	put verdict "$1"
	notify
}

# unmark undoes mark_unchecked for an activation that has started nothing, unless an earlier change is unchecked too.
unmark() {
	local first
	if { read -r _ first <"$UNCHECKED"; } 2>/dev/null && [ "$first" = "$record" ]; then rm -f "$UNCHECKED"; fi
}

# clock sets now to the uptime in seconds, which no switch changes.
clock() { read_uptime && now=$((uptime / 100)); }

same_boot() { [ "$oldboot" = "$boot" ]; }

stopping() { [ "$(systemctl is-system-running 2>/dev/null)" = stopping ]; }

before_end() { clock && [ "$now" -lt "$end" ]; }

# switching prints which process holds the lock of NixOS. A switch that finds the lock taken fails at once.
switching() {
	local pid unit command
	pid=$(find /proc/[0-9]*/fd -lname /run/nixos/switch-to-configuration.lock 2>/dev/null | sed -n '1s|^/proc/\([0-9]*\)/.*|\1|p')
	[ -n "$pid" ] || return
	unit=$(sed -n 's|.*/\([^/]*[.][a-z]*\)$|\1|p' "/proc/$pid/cgroup" 2>/dev/null | head -n 1)
	command=$(tr '\0\n' '  ' <"/proc/$pid/cmdline" 2>/dev/null)
	echo "${unit:+$unit, }process $pid: ${command% }"
}

# output prints the output of the last switch.
output() { tail -c "+$((logged + 1))" "$D/log" 2>/dev/null; }

printed() { output | grep -q -e "$1"; }

# story prints the output of the last switch up to its first error in the activation script. It leaves out the status of the
# failed units, which is long and includes units that had failed before.
story() { output | sed -E "/$SNIPPET_FAILED|^Failed to run activate script|^warning: the following units failed/q"; }

# script_failed reports whether the activation script has failed in the last switch, or one of activation_units.
script_failed() { story | grep -Eq "$SNIPPET_FAILED|^Failed to run activate script" || printed "^Failed to restart $REACTIVATION"; }

# complete_switch follows a switch that has activated a system. A switch runs only those activation_units that have changed, so
# this runs the others if they have read other keys, and those after them. It fails if any of the units has failed.
complete_switch() { # $1 = the starts of the units before the switch, if keys have changed
	local start stale=''
	for start in ${1:+$(activation_starts)}; do
		if [ -n "$stale" ] || among "$start" "$1"; then stale="$stale ${start%=*}"; fi
	done
	if [ -n "$stale" ]; then
		echo "restarting the following units for the keys:$stale"
		# shellcheck disable=SC2086 # one argument for each unit
		timeout "$limit" systemctl restart --job-mode=ignore-requirements -- $stale </dev/null 7>&- || return
	fi
	[ "$status" = 0 ] || [ -z "$(activation_units failed)" ]
}

# activation_starts prints a word UNIT=ID for each active one of activation_units. The ID changes with each start.
activation_starts() {
	local unit
	for unit in $(activation_units active); do printf '%s=%s ' "$unit" "$(systemctl show --property=InvocationID --value -- "$unit")"; done
}

# was_failing reports whether the activation script of the old system had already failed before this activation.
was_failing() { same_boot && script_has_failed "$old" "$last_activation"; }

save_cause() {
	local unit
	{
		story
		! script_failed || for unit in $(activation_units failed); do unit_log "$unit"; done
	} | tail -n 20 | cut -b 1-4000 >"$D/cause"
}

# drop_loader_leftover removes the file that an interrupted installer of systemd-boot has left, if the last switch has failed
# because of it. Otherwise, all later ones would fail too.
drop_loader_leftover() {
	local leftover
	leftover=$(output | sed -n "s|^FileExistsError: .* '\(/.*/loader/loader[.]tmp\)'\$|\1|p")
	[ -f "$leftover" ] && rm -f "$leftover" && echo "removed $leftover, which an interrupted installation has left"
}

# stc runs an action of a system's switch-to-configuration. If another switch is running, it waits for that to end. If
# this takes too long, busy names the other switch. With unchecked=1, the system skips its pre-switch checks.
#
# The exit code is 2 if the activation script has failed. The switch itself overwrites that with 4 if any unit has failed.
stc() { # $1 = system, $2 = action, $3 = limit in seconds
	local end other starts=''
	if [ -n "$lacked$replaced" ] && among "$2" 'test switch'; then starts=$(activation_starts); fi
	clock
	busy='' end=$((now + patience))
	while :; do
		[ -s "$D/log" ] && logged=$(wc -c <"$D/log") || logged=0
		unseal_for "$1" "$2"
		NIXOS_NO_CHECK=$unchecked NIXOS_INSTALL_BOOTLOADER=$install timeout -k 5 "$3" "$1/bin/switch-to-configuration" "$2" </dev/null 7>&-
		status=$?
		[ -z "$unsealed" ] || [ "$(cur)" = "$1" ] || seal_accounts
		uncover
		if among "$2:$status" 'test:0 test:4 switch:0 switch:4' && ! complete_switch "$starts"; then
			script_failed || echo "Failed to restart $REACTIVATION"
			status=2
		fi
		if [ "$status" = 4 ] && script_failed; then status=2; fi
		case $2:$status in
		test:[04] | switch:[04]) mark_activation ok ;;
		test:2 | switch:2) mark_activation "$1" ;;
		esac
		[ "$status" != 0 ] || return 0
		if drop_loader_leftover; then continue; fi
		printed 'Could not acquire lock' || return "$status"
		other=$(switching)
		echo "waiting for another switch to end: ${other:-its process is not known}"
		while before_end; do
			sleep 1
			[ -n "$(switching)" ] || continue 2
		done
		busy="another switch-to-configuration${other:+ ($other)}"
		return "$status"
	done
}

# ended describes how a switch failed. BusyBox's timeout uses 143.
ended() { # $1 = what failed, $2 = its exit code
	local jobs unit state
	case $2 in
	124 | 137 | 143)
		jobs=$(systemctl list-jobs --no-legend --no-pager --full 2>/dev/null |
			while read -r _ unit _ state; do [ "$state" != running ] || echo "$unit"; done | paste -sd' ')
		echo "[timeout] $1 did not end within $limit s${jobs:+; systemd is still busy with $jobs}"
		;;
	*)
		if printed 'Pre-switch checks failed'; then
			echo "$1 was refused by the system's pre-switch checks"
		elif script_failed && unit=$(activation_units failed | paste -sd' ') && [ -n "$unit" ]; then
			echo "[script] the activation failed in $unit"
		elif script_failed; then
			echo "[script] the activation script failed$(story | sed -n "s/.*Activation script snippet \('.*'\) failed.*/ in its snippet \1/p")"
		else
			echo "$1 failed with exit code $2"
		fi
		;;
	esac
}

# lock waits for the lock of the host, and sets waited to the seconds that this took. It returns what try_lock does.
lock() { # $1 = seconds to wait at most, $2 = the queues to wait for
	local result
	waited=0
	while try_lock "${run:-none}" system "$2"; result=$?; [ "$result" = 1 ]; do
		[ "$waited" -lt "$1" ] || return 1
		sleep 1
		waited=$((waited + 1))
	done
	locked=yes
	[ "$result" != 0 ] || printf '%s\n' "$who" >"$lock_file"
	return "$result"
}

# relock is lock for an activation that has begun. Neither a step nor a full /run may keep it from its end.
relock() { lock "$1" system || [ $? = 2 ]; }

# holder describes who has kept the lock.
holder() {
	local name
	{ read -r name <"$held"; } 2>/dev/null
	echo "${name:-a step of a circuit (process IDs:$holders)}"
}

set_profile() { nix-env -p "$P" --set "$new" || { spare && nix-env -p "$P" --set "$new"; }; }

restore_profile() {
	local g
	g=$oldgen
	[ "$(readlink "$P")" = "$g" ] && return
	case $g in
	'') rm -f "$P" ;;
	system-*-link)
		g=${g#system-}
		nix-env -p "$P" --switch-generation "${g%-link}"
		;;
	*) ln -sfn "$g" "$P.tf-hosts" && mv -T "$P.tf-hosts" "$P" ;;
	esac
}

# drop_rejected deletes the generation of the new system. lanzaboote and Limine boot the newest generation, whichever system
# installs them, and for the other loaders it would take the place of a good system in the menu.
drop_rejected() {
	local g link number
	find_system "$olddefault" "$new"
	[ "$base" != "$new" ] || return 0
	g=${oldgen#system-} g=${g%-link}
	for link in "$P"-*-link; do
		number=${link#"$P"-}
		# shellcheck disable=SC3013 # see uncover
		if [ "$link" -ef "$new" ] && [ "${number%-link}" -gt "$g" ] 2>/dev/null; then rm -f "$link"; fi
	done
}

# restore_default also succeeds on a full boot partition if the old default is still there. If the old loader cannot be
# installed again, it still needs its configuration, which the attempt may have removed.
restore_default() {
	[ -n "$olddefault" ] || return
	drop_rejected
	if stc "$olddefault" boot "$limit" || { [ -n "$install" ] && install= && stc "$olddefault" boot "$limit"; }; then
		[ "$olddefault" = "$boots" ] || [ "$(boot_default)" != "$boots" ]
	elif [ -n "$fallback" ]; then
		find_entries && [ "$(installed_default)" = "$olddefault" ]
	else
		[ "$(boot_default)" = "$olddefault" ]
	fi
}

# drop_unknown_units cleans up the lists of units that a killed switch had not started yet. Otherwise the old system would
# try to start units of the new one.
drop_unknown_units() { # $1 = system
	local list unit template
	for list in /run/nixos/start-list /run/nixos/restart-list /run/nixos/reload-list; do
		[ -s "$list" ] || continue
		while read -r unit; do
			template=$unit
			case $unit in *@*) template=${unit%%@*}@.${unit##*.} ;; esac
			if [ -e "$1/etc/systemd/system/$unit" ] || [ -e "$1/etc/systemd/system/$template" ]; then
				echo "$unit"
			fi
		done <"$list" >"$list.tf-hosts"
		mv "$list.tf-hosts" "$list"
	done
}

# revive_bus starts D-Bus and logind as the system $1 configures them, because no switch works without them. It then returns
# to the files of the system that runs, so that the switch can see which units differ.
revive_bus() {
	local running
	running=$(cur)
	echo "starting D-Bus and logind with the configuration of $1"
	timeout -k 5 "$limit" "$1/activate" </dev/null 7>&-
	systemctl daemon-reload
	systemctl reset-failed dbus.socket dbus.service systemd-logind.service
	timeout "$limit" systemctl start dbus.socket dbus.service
	timeout "$limit" systemctl restart systemd-logind.service # it does not find a new bus by itself
	[ "$running" != "$1" ] || return 0
	timeout -k 5 "$limit" "$running/activate" </dev/null 7>&-
	systemctl daemon-reload
}

restore_running() { # $1 = system
	[ -n "$1" ] || return
	# After a reboot, the host has started the old default completely, unless it had to do without its keys.
	same_boot || [ "$(cur)" != "$1" ] || [ -n "$returned" ] || return 0
	drop_unknown_units "$1"
	stc "$1" test "$limit"
	if [ $? = 1 ] && story | grep -Eq '^(Error: .*dbus|Unable to list users with logind)'; then
		revive_bus "$1"
		stc "$1" test "$limit"
	fi
	case $status in
	0 | 4) ;;
	2) was_failing ;; # the host is as it was, for example without a key
	*) return 1 ;;
	esac
}

# runs_other reports whether the host runs a system that neither this activation nor a reboot by itself has started.
runs_other() {
	local running booted
	[ -n "$oldboot" ] && running=$(cur) || return
	if same_boot; then
		! among "$running" "$old $runs"
	elif among "$phase" 'back back-boot' || ! booted=$(readlink -e /run/booted-system) || [ "$running" = "$booted" ]; then
		! among "$running" "$old $runs $boots $olddefault $fallback $home"
	fi
}

# is_superseded reports whether somebody else has switched the host since the activation began. A profile for the next boot does not count
# while the system on trial still runs, because that system may have locked everybody out.
is_superseded() {
	runs_other && return
	has_other_profile || return
	[ "$(cur)" != "$runs" ] || [ "$(profile)" = "$new" ] || { ! same_boot && ! in_trial "$record"; }
}

# give_way ends the activation, and leaves the systems, keys and passwords of the host as they are.
give_way() {
	ln -s expired "$D/decision" 2>/dev/null
	! in_trial "$record" || stop_timer
	finish "superseded somebody else has switched the host since it began, so nothing was undone"
}

# back restores the running system, the profile and the boot default, each as it was recorded. It skips the pre-switch
# checks of the old system: a check that needs the network would fail exactly when the new system has cut the network.
back() { # $1 = reason
	local last ok shadow=''
	if is_superseded; then
		give_way
		return
	fi
	unchecked=1 patience=$limit
	ln -s expired "$D/decision" 2>/dev/null
	spare
	[ -e "$D/cause" ] || save_cause
	# A switch that printed without end has filled the memory that the next one needs.
	if [ -e "$D/log" ] && [ "$(wc -c <"$D/log")" -gt 8000000 ]; then
		last=$(tail -c 65536 "$D/log")
		printf '%s\n' "$last" >"$D/log"
	fi
	if [ -z "$oldboot" ]; then
		finish "rollback_failed $1; there is no record of the old system"
		return
	fi
	ok=yes
	echo "rolling back: ${1#\[*\] }"
	if in_trial "$record"; then
		leave_trial "$1"
		return
	elif [ -n "$fallback" ] && same_boot; then
		finish "not_started $1"
		return
	elif [ -n "$fallback" ]; then
		return_home || ok=
		set -- "$why"
	fi
	if has_other_profile; then note oldgen "$(readlink "$P")" && note olddefault "$(profile)"; fi
	case $phase in
	boot | switch | back-boot) put phase back-boot ;;
	*) put phase back ;;
	esac
	run_keys back
	if restore_accounts; then shadow=$(readlink -f "$ETC/shadow"); fi
	restore_profile
	[ -z "$fallback" ] || prepare_home
	if [ "$phase" = back-boot ]; then restore_default || ok=; fi
	if [ "$action" != boot ] && switches; then restore_running "$old" || ok=; fi
	restore_profile # again, because the old system may have removed a mount that was in the way
	restore_accounts_again "$shadow" || ok=
	[ -z "$returned" ] || { keys_after_switch && run_keys end; } # they stay; see prepare_home
	run_keys back || ok=
	# shellcheck disable=SC2046 # one argument for each unit; without a switch, nothing has started them again
	if switches; then run_keys restart; else run_keys restart $(restartable "$(failing)" "$failed_before"); fi
	[ "$(cur)" = "$old" ] && [ "$(readlink "$P")" = "$oldgen" ] || ok=
	if [ -n "$ok" ]; then finish "rolled_back $1"; else finish "rollback_failed $1"; fi
}

# commit makes the new system the profile and the boot default, unless the action is "test" or "keys". It may be repeated.
commit() {
	if among "$action" 'test keys'; then
		note phase committed
		return 0
	fi
	[ "$(cur)" != "$runs" ] || unchecked=1 # its checks have passed
	! waits_for_boot || place_keys pending || { reason=$key_error; return 1; }
	put phase set || { reason="[unwritable] the record could not be written"; return 1; }
	[ -z "$fallback" ] || keep_trial || { reason="its boot entry could not be written"; return 1; }
	set_profile || { reason="the profile could not be set"; return 1; }
	put phase boot || { reason="[unwritable] the record could not be written"; return 1; }
	stc "$boots" boot "$limit" || { reason=$(ended "making it the boot default" "$?"); return 1; }
	note phase committed
	return 0
}

# waits_for_boot reports whether only a boot can start the new system, because its init interface changed (exit code 100) or
# because its checks refused the switch.
waits_for_boot() { case $code in 100 | refused) ;; *) return 1 ;; esac; }

# remember records that tf-hosts has deployed the new system, and whether the host leaves a specialisation with it.
remember() {
	echo "$new" >>"$DEPLOYED"
	if [ "$old" != "$oldbase" ] && [ "$runs" = "$new" ]; then
		echo "$oldbase $old $olddefault" >"$LEFT"
	elif [ -e "$LEFT" ] && [ "$oldbase" != "$new" ]; then
		rm -f "$LEFT"
	fi
}

# succeed writes the result for a system that stays.
succeed() {
	keep_previous
	keep_undo
	[ "$action" = keys ] || remember
	case $code in
	100) finish "reboot_pending the init interface changed (exit 100)" ;;
	refused) finish "reboot_pending the system refused to be switched to" ;;
	*) if [ -e "$D/cause" ]; then finish degraded; else finish deployed; fi ;;
	esac
}

# reload reads the record again after the wait for the lock. It fails if there is nothing left to do.
reload() {
	load_record "$record" && [ -z "$verdict" ] || return
	[ -e "$D/record" ] || { cp "$COPY" "$D/record.tmp" && mv "$D/record.tmp" "$D/record"; } || : # the host has rebooted
}

# deployed_by_reboot reports whether the host has restarted into the new system, which is also its profile. That proves nothing
# if only the keys are new.
deployed_by_reboot() {
	! same_boot && ! in_trial "$record" || return
	[ "$(cur)" = "$boots" ] && [ "$(profile)" = "$new" ] && [ "$keys $oldbase" != "true $new" ]
}

# settle ends an activation whose process is gone. The caller holds the lock.
settle() { # $1 = reason
	reload || return 0
	[ -z "$oldboot" ] || [ -n "$fallback" ] || same_boot || set -- "[restarted] the host restarted during the activation"
	if [ -z "$phase" ]; then
		finish "not_started $1"
		return
	fi
	case $phase in
	committed)
		succeed
		return
		;;
	set | boot)
		# The deployer confirmed it, or only a boot can start it.
		if runs_other || has_other_profile; then
			give_way
			return
		elif { [ "$(cur)" = "$runs" ] || waits_for_boot; } && commit; then
			succeed
			return
		fi
		;;
	esac
	if deployed_by_reboot; then
		keep_previous
		keep_undo
		finish "deployed by a reboot"
	else
		back "$1"
	fi
}

# complaints prints the units that the switch could not start. systemd does not list all of them as failed.
complaints() {
	local name
	output | sed -En -e '/ user unit /d' -e 's/^Failed to (start|restart) ([^ :]*).*/\2/p' | while read -r name; do
		among "$name" "$retried" || systemctl --quiet is-active "$name" || printf '%s\n' "$name"
	done
}

# choose_variants keeps the specialisations that the host runs and boots. A rollback returns to those that it has left.
choose_variants() {
	local left ran booted
	find_system /run/current-system "$new"
	note oldbase "$base"
	[ "$action" != keys ] || note new "$base"
	if [ "$rollback" = true ] && [ -e "$LEFT" ] && read -r left ran booted <"$LEFT" && [ "$left" = "$new" ]; then
		find_system "$ran"
	else
		booted=${default:-/run/current-system}
	fi
	specialise "$new" && note runs "$variant"
	find_system "$booted" "$new"
	specialise "$new" && note boots "$variant"
	[ "$action" != boot ] || note runs "$boots"
}

# observe records the running system, the profile and the boot default. They may be three different systems.
observe() { # $1 = the facts of the units
	old=$(cur) default=$(boot_default)
	case $default in '' | unknown) default=$(profile) ;; esac
	choose_variants
	read_activation "$old" "$1"
	# Otherwise systemd-boot refuses to replace another loader, and GRUB trusts its record of an earlier installation.
	! changes_loader "$new" || note install 1
	[ "$keys" != true ] || note failed_before "$(restartable "$(failing)" "$broken")"
	[ -z "$old" ] || ln -sfn "$old" "$ROOTS/old" || return # until the activation ends
	reserve || return
	if [ "$action $trial" != 'boot 0' ]; then
		save_accounts && mark_unchecked "$record" "$1" || return
		unsynced="$unsynced $UNCHECKED"
	fi
	note last_activation "$last_activation" && note old "$old" && note oldgen "$(readlink "$P")" &&
		note olddefault "${default:-$old}" && note oldboot "$boot" || return
	if add_history "$HISTORY" "$record" - "$oldbase" "$new" "${details:-null}"; then entered=yes; else echo "cannot write $HISTORY"; fi
}

switch_failed() { # $1 = exit code
	if [ -z "$key_error" ] && [ "$(cur)" = "$old" ]; then # nothing may have been activated
		if [ -n "$busy" ] && { has_other_profile || restore_profile; }; then
			finish "locked $busy"
			return
		elif printed 'Pre-switch checks failed' && { has_other_profile || restore_profile; }; then
			finish check_refused
			return
		fi
	fi
	back "${key_error:-$(ended "the switch" "$1")}"
}

inhibitors_differ() {
	[ -e "$old/switch-inhibitors" ] && [ -e "$runs/switch-inhibitors" ] && ! cmp -s "$old/switch-inhibitors" "$runs/switch-inhibitors"
}

# find_checks sets checker to the command with the pre-switch checks of the system $1. NixOS names it in the wrapper of the switch.
find_checks() {
	checker=$(sed -n "s/^export PRE_SWITCH_CHECK='\(.*\)'\$/\1/p" "$1/bin/switch-to-configuration" 2>/dev/null) && [ -n "$checker" ]
}

# run_checks runs checker as the switch would, and returns what stc would. The switch cannot do that for us: it would go on with
# the action, and "switch" and "boot" change the boot default before any trial.
run_checks() { # $1 = system, $2 = the action that nixos-rebuild would pass
	local unchecked=1
	stc "$1" check "$check" || return # only waits for another switch
	# shellcheck disable=SC2086 # the switch splits it, too
	timeout -k 5 "$check" $checker "$1" "$2" </dev/null 7>&-
	case $? in
	0) ;;
	124 | 137 | 143) return 124 ;;
	*) return 1 ;;
	esac
}

# checked runs the pre-switch checks of the new system before anything is changed. It fails if that led to a result. The
# action "boot" runs its own checks, because some of them only forbid to activate the system now.
#
# The action "keys" skips the checks, because the system runs already. So does "tf-hosts rollback", as back does. The exception
# is a system with other switch inhibitors, because only its checks can decide whether it needs a boot.
checked() {
	if [ "$action" = keys ] || { [ "$rollback" = true ] && { [ "$action" = boot ] || ! inhibitors_differ; }; }; then
		unchecked=1
		return 0
	fi
	[ "$action" != boot ] || return 0
	if [ "$rollback" = true ]; then
		stc "$runs" check "$check" && unchecked=1
	elif find_checks "$runs"; then
		run_checks "$runs" "$action" && unchecked=1
	else
		stc "$runs" check "$check" # the switch repeats the checks with its own action
	fi
	code=$?
	case $code in
	0) return 0 ;;
	124 | 137 | 143) finish check_timeout ;;
	*)
		if [ -n "$busy" ]; then
			finish "locked $busy"
		elif [ "$code" != 1 ]; then
			finish "check_failed $code"
		elif printed '^Usage: .*switch-to-configuration' && ! printed '[[|]check[]|]'; then
			return 0 # an older NixOS, which does not have this action
		elif [ "$action" = switch ] && [ "$inhibitor" = boot ]; then
			note code refused
			[ "$rollback" != true ] || unchecked=1
			if commit; then succeed; else back "$reason"; fi
		elif inhibitors_differ && printed 'nixos-rebuild boot'; then
			finish "check_refused [inhibited] a switch inhibitor has changed"
		else
			finish check_refused
		fi
		;;
	esac
	return 1
}

# deployer_survives fails with a result if the switch would stop the unit that runs tf-hosts. The switch and tf-hosts would
# wait for each other until systemd kills tf-hosts, and nobody would confirm the system.
deployer_survives() {
	local vital stops unit
	[ "$action" != boot ] || return 0
	vital=$(deployer_units "$deployer") || { finish "not_started systemd does not answer"; return 1; }
	[ -n "$vital" ] || return 0
	status=0
	[ "$action" = keys ] || stc "$runs" dry-activate "$limit"
	if [ -n "$busy" ]; then
		finish "locked $busy"
	elif [ "$status" != 0 ] && [ "$status" != 100 ]; then
		finish "not_started $(ended dry-activate "$status"), so it is unknown whether the switch stops ${vital%% *}, which runs tf-hosts"
	else
		stops=$(output | sed -En 's/^would (stop|restart) the following units: //p' | tr ',\n' '  '; run_keys due)
		for unit in $vital; do
			among "$unit" "$stops" || continue
			finish "stops_deployer $unit ${vital%% *}"
			return 1
		done
		return 0
	fi
	return 1
}

# activated follows a switch with the exit code 0 or 4. If the new system does not run, it rolls back and fails.
activated() { # $1 = exit code
	if [ "$(cur)" != "$runs" ]; then
		back "[hollow] the switch exited with code $1, but did not activate the system"
		return 1
	fi
	[ "$1 $keys" = '0 false' ] || note unstarted "$(complaints)"
	return 0
}

# plain activates the system without a guard.
plain() {
	put phase profile || { finish "not_started [unwritable] the record could not be written"; return; }
	set_profile || { back "the profile could not be set"; return; }
	put phase switch || { back "[unwritable] the record could not be written"; return; }
	switch_with_keys "$action"
	note code "$?"
	case $code in
	0 | 4)
		[ "$action" != boot ] || revive_running
		if [ "$action" = boot ] || activated "$code"; then succeed; fi
		;;
	100)
		# Nothing was activated.
		if [ "$inhibitor" = boot ]; then
			if commit; then succeed; else back "$reason"; fi
		elif restore_profile && restore_default; then
			finish init_changed
		else
			finish "rollback_failed the init interface changed"
		fi
		;;
	*) switch_failed "$code" ;;
	esac
}

# guarded runs the new system on trial, and makes it the profile and the boot default only after the confirmation.
guarded() {
	put phase test || { finish "not_started [unwritable] the record could not be written"; return; }
	switch_with_keys test
	note code "$?"
	case $code in
	0 | 4) activated "$code" || return 0 ;;
	100)
		# Nothing was activated.
		if [ "$inhibitor" != boot ]; then
			finish init_changed
		elif commit; then
			succeed
		else
			back "$reason"
		fi
		return
		;;
	*)
		switch_failed "$code"
		return
		;;
	esac
	if [ "$guard" = 0 ] || [ "$unattended" = true ]; then
		# Nobody has to confirm it.
		if commit; then succeed; else back "$reason"; fi
	else
		await_decision
	fi
}

# follow_renewal moves end, so that the deployer has $guard seconds from its last renewal.
follow_renewal() {
	local at
	if { read -r at <"$D/renewed" && [ "$at" -gt $((end - guard)) ]; } 2>/dev/null; then end=$((at + guard)); fi
}

# await_decision commits the system on trial if the deployer confirms it in time, and otherwise rolls back.
await_decision() {
	local end
	note phase confirm || { back "[unwritable] the record could not be written"; return; }
	notify
	listen host
	clock
	end=$((now + guard))
	while uncover && [ ! -h "$D/decision" ] && follow_renewal && before_end; do await $((end - now < 3 ? end - now : 3)); done
	# The first link counts, whether the host or the deployer made it.
	[ -h "$D/decision" ] || { ln -s expired "$D/decision" 2>/dev/null && echo "$now" >"$D/decided"; }
	if [ "$(readlink "$D/decision")" != confirmed ]; then
		reason=$(cat "$D/why" 2>/dev/null)
		if [ -n "$reason" ]; then back "[rejected] $reason"; else back "[unconfirmed] no confirmation within $guard s"; fi
	elif commit; then
		succeed
	else
		back "$reason"
	fi
}

# done_meanwhile reports whether another activation has already activated the same system while this one waited for the
# lock. A second switch would restart the services again.
done_meanwhile() {
	[ "$waited" -gt 0 ] && [ "$action" = switch ] && [ "$trial" = 0 ] && [ ! -e "$BROKEN" ] && [ "$keys" != true ] && [ -z "$install" ] &&
		find_system /run/current-system "$new" && [ "$base" = "$new" ] && [ "$(profile)" = "$new" ]
}

patience=$wait
case $verb in
run)
	claim_record || exit 0
	# A step that hangs must not keep anybody from a rollback.
	if [ "$rollback" = true ]; then lock "$wait" system; else lock "$wait" '*'; fi
	case $? in
	1) finish "locked $(holder)"; exit 0 ;;
	2) finish "not_started [unwritable] the host's lock could not be written"; exit 0 ;;
	esac
	for other in "$COPIES"*; do
		[ "$other" = "$COPY" ] || (
			other=${other#"$COPIES"}
			load_record "$other" && [ -n "$phase" ] && [ -z "$verdict" ] && { [ -d "$D" ] || mkdir -m 700 "$D"; } &&
				/bin/sh "$0" settle-held "$other" "the activation was interrupted" >>"$D/log" 2>&1
		)
	done
	read_broken
	if ! facts=$(print_host '' '' '' ''); then
		finish "not_started systemd does not answer"
	elif done_meanwhile; then
		finish "deployed [meanwhile] by another run"
	elif ! observe "$facts"; then
		finish "not_started [unwritable] the record could not be written"
	elif may_try; then
		arm
	elif ! checked || ! deployer_survives; then
		:
	elif { [ "$guard" -gt 0 ] && [ "$action" != boot ]; } || among "$action" 'test keys' || [ "$runs" != "$boots" ]; then
		guarded
	else
		plain
	fi
	;;
settle)
	stopping && exit 0
	relock 600 && settle "$reason"
	;;
resume) relock "$wait" && reload && resume ;;
wake) alive "$record" || { install_program <"$0" && launch "$record" settle; } ;; # each switch starts its unit again
accounts) accounts_at_boot ;;
settle-held)
	locked=yes
	settle "$reason"
	;;
esac
