# Activates a NixOS system. This runs on the host in a systemd unit of its own, so it goes on if the deployer's connection
# ends. bootdefault.sh and failedunits.sh come before this text.
#
# usage: activate.sh run RECORD | settle RECORD | settle-held RECORD REASON
#
# "run" activates the system. "settle" ends an activation whose process is gone: it completes it, or rolls back.
# "settle-held" is the same for a caller that holds the lock.
#
# RECORD is a directory on disk, because it must survive a reboot. Its files:
#
#   new action guard policy inhibitor who       the new system, how to activate it, and for whom
#   limit check units wait                      time limits in seconds
#   used                                        exists once the activation has begun: a record is used once
#   spare                                       space for the other files if the disk becomes full
#   pid old oldgen olddefault oldboot           what the host had before: the running system, the generation of the
#   failed_before                               profile, the boot default, the boot, and the failed units
#   phase                                       how far the activation has come
#   code failed_new journal                     exit code of the switch, units that failed with it, and their journal
#   decision decided                            confirmed or expired, set once; the uptime when the host decided
#   why                                         why the deployer wants the host to roll back
#   verdict                                     the result: WORD REASON
#
# The phases with a guard are test, confirm, set, boot and committed. Without a guard they are profile and switch. A rollback
# has the phase back, or back-boot if it has to restore the boot default, too.
#
# The file failed-before beside the records has the running system, and the units that had failed before that system was
# activated. It stays until a deploy finds that no unit of the system has failed; see succeed.
set -u
verb=$1 D=$2 reason=${3-the unit ended: ${SERVICE_RESULT:-it was gone}}
P=/nix/var/nix/profiles/system
RUN=/run/tf-hosts
ROOTS=/nix/var/nix/gcroots/tf-hosts
BEFORE=/var/lib/tf-hosts/failed-before
# systemd runs this after each activation, and most of them have a result.
[ "$verb" != settle ] || [ ! -e "$D/verdict" ] || exit 0

cur() { (cd -P /run/current-system 2>/dev/null && pwd -P); }

profile() { (cd -P "$P" 2>/dev/null && pwd -P); }

# Use the tools of the system that runs now, because the switch changes the links.
PATH=$(cur)/sw/bin:/nix/var/nix/profiles/default/bin:${PATH-}:/usr/sbin:/usr/bin:/sbin:/bin
HOME=/root
export PATH HOME
noted='' unchecked='' busy='' logged=0

# get prints a file of one line. It starts no process, because processes are the most expensive part of an activation
# for the host.
get() { # $1 = file
	[ -e "$D/$1" ] && IFS= read -r line <"$D/$1" && printf '%s\n' "$line"
}

# spare frees some space. A switch may fill the disk, and the result must be written nevertheless.
spare() {
	for piece in "$D"/spare/*; do
		[ -e "$piece" ] && rm "$piece" && return
	done
	return 1
}

# put writes a file, and fails if the file does not reach the disk.
put() { # $1 = file, $2 = text
	write "$1.tmp" "$2" && keep "$1.tmp" ${noted:+"$noted"} && mv "$D/$1.tmp" "$D/$1" && keep . && noted=
}

# note writes a file that the next put syncs to the disk.
note() { write "$1" "$2" && noted=$1; }

write() {
	until printf '%s\n' "$2" >"$D/$1"; do spare || return 1; done
}

keep() { (cd "$D" && sync "$@" 2>/dev/null) || sync; }

boot_id() {
	read -r id </proc/sys/kernel/random/boot_id
	echo "$id"
}

same_boot() { [ "$(get oldboot)" = "$(boot_id)" ]; }

# uptime is a clock that no switch changes.
uptime() {
	read -r up _ </proc/uptime
	echo "${up%.*}"
}

# switching prints which process holds the lock of NixOS. A switch that finds the lock taken fails at once.
switching() {
	pid=$(find /proc/[0-9]*/fd -lname /run/nixos/switch-to-configuration.lock 2>/dev/null | sed -n '1s|^/proc/\([0-9]*\)/.*|\1|p')
	[ -n "$pid" ] || return
	unit=$(sed -n 's|.*/\([^/]*[.][a-z]*\)$|\1|p' "/proc/$pid/cgroup" 2>/dev/null | head -n 1)
	command=$(tr '\0' ' ' <"/proc/$pid/cmdline" 2>/dev/null)
	echo "${unit:+$unit, }process $pid: ${command% }"
}

# printed reports whether the last switch printed $1.
printed() { tail -c "+$((logged + 1))" "$D/log" 2>/dev/null | grep -q -e "$1"; }

# stc runs an action of a system's switch-to-configuration. If another switch is running, it waits for that to end. If
# this takes too long, busy names the other switch. With unchecked=1, the system skips its pre-switch checks.
#
# The switch does not inherit our lock, because a service that it leaves behind would keep holding it.
stc() { # $1 = system, $2 = action, $3 = limit in seconds
	busy='' end=$(($(uptime) + patience))
	while :; do
		logged=$(wc -c 2>/dev/null <"$D/log") || logged=0
		NIXOS_NO_CHECK=$unchecked timeout -k 5 "$3" "$1/bin/switch-to-configuration" "$2" </dev/null 9>&-
		code=$?
		[ "$code" != 0 ] && printed 'Could not acquire lock' || return "$code"
		other=$(switching)
		echo "waiting for another switch to end: ${other:-its process is not known}"
		until [ "$(uptime)" -ge "$end" ]; do
			sleep 1
			[ -n "$(switching)" ] || continue 2
		done
		busy="another switch-to-configuration${other:+ ($other)}"
		return "$code"
	done
}

# ended describes how a switch failed. BusyBox's timeout uses 143.
ended() { # $1 = what failed, $2 = its exit code
	case $2 in
	124 | 137 | 143)
		jobs=$(systemctl list-jobs --no-legend --no-pager --full 2>/dev/null |
			while read -r _ unit _ state; do [ "$state" != running ] || echo "$unit"; done | paste -sd' ')
		echo "$1 did not end within $(get limit) s${jobs:+; systemd is still busy with $jobs}"
		;;
	*) if printed 'Pre-switch checks failed'; then echo "$1 was refused by the system's pre-switch checks"; else echo "$1 failed with exit code $2"; fi ;;
	esac
}

# lock waits for other activations of the host. i is how many seconds it waited.
lock() { # $1 = seconds to wait at most
	# Anyone who can open the lock file can hold the lock, so only root may enter its directory.
	mkdir -m 700 "$RUN" 2>/dev/null || chmod 700 "$RUN"
	command exec 9>>"$RUN/lock" || return 2 # exec alone would end the script
	i=0
	until flock -n 9; do
		[ "$i" -ge "$1" ] && return 1
		sleep 1
		i=$((i + 1))
	done
}

restore_profile() {
	g=$(get oldgen)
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

# restore_default also succeeds on a full boot partition if the old default is still there.
restore_default() {
	system=$(get olddefault)
	[ -n "$system" ] || return
	stc "$system" boot "$(get limit)" || [ "$(boot_default)" = "$system" ]
}

# drop_unknown_units cleans up the lists of units that a killed switch had not started yet. Otherwise the old system would
# try to start units of the new one.
drop_unknown_units() { # $1 = system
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

restore_running() { # $1 = system
	[ -n "$1" ] || return
	# After a reboot, the host has started the old default completely.
	same_boot || [ "$(cur)" != "$1" ] || return 0
	drop_unknown_units "$1"
	stc "$1" test "$(get limit)"
	case $? in 0 | 4) ;; *) return 1 ;; esac
}

# back restores the running system, the profile and the boot default, each as it was recorded. It skips the pre-switch
# checks of the old system: a check that needs the network would fail exactly when the new system has cut the network.
back() { # $1 = reason
	unchecked=1 patience=$(get limit)
	ln -s expired "$D/decision" 2>/dev/null
	if ! old=$(get old) || ! get oldgen >/dev/null; then
		put verdict "rollback_failed $1; there is no record of the old system"
		return
	fi
	ok=yes
	case $(get phase) in
	boot | switch | back-boot) put phase back-boot ;;
	*) put phase back ;;
	esac
	restore_profile || ok=
	if [ "$(get phase)" = back-boot ]; then restore_default || ok=; fi
	if [ "$(get action)" != boot ]; then restore_running "$old" || ok=; fi
	[ "$(cur)" = "$old" ] && [ "$(readlink "$P")" = "$(get oldgen)" ] || ok=
	if [ -n "$ok" ]; then put verdict "rolled_back $1"; else put verdict "rollback_failed $1"; fi
}

# commit makes the new system the profile and the boot default, unless the action is "test". It may be repeated.
commit() {
	if [ "$(get action)" = test ]; then
		put phase committed && return
		reason="the record could not be written"
		return 1
	fi
	[ "$(cur)" != "$new" ] || unchecked=1 # its checks have passed
	put phase set || { reason="the record could not be written"; return 1; }
	nix-env -p "$P" --set "$new" || { reason="the profile could not be set"; return 1; }
	put phase boot || { reason="the record could not be written"; return 1; }
	stc "$new" boot "$(get limit)" || { reason=$(ended "making it the boot default" "$?"); return 1; }
	put phase committed
}

# waits_for_boot reports whether only a boot can start the new system, because its init interface changed (exit code 100) or
# because its checks refused the switch.
waits_for_boot() { case $(get code) in 100 | refused) ;; *) return 1 ;; esac; }

# succeed writes the result for a system that stays. It also records which units had failed before the activation, so that
# the next deploy of the same system reports the same units as new failures. Entries that start with "!" are managers of
# users whose activation failed, because systemd does not list those as failed.
succeed() {
	if [ "$(get action)" != boot ] && ! waits_for_boot; then
		{ cat "$D/new" "$D/failed_before" && { [ ! -e "$D/failed_new" ] || sed -n 's/^user@/!&/p' "$D/failed_new"; }; } >"$BEFORE.tmp" &&
			{ sync "$BEFORE.tmp" 2>/dev/null || sync; } && mv "$BEFORE.tmp" "$BEFORE"
	fi
	case $(get code) in
	100) put verdict "reboot_pending the init interface changed (exit 100)" ;;
	refused) put verdict "reboot_pending the system refused to be switched to" ;;
	*)
		if [ -s "$D/failed_new" ]; then
			put verdict degraded
		elif [ -n "$(failed_units)" ]; then
			put verdict "deployed with units that had failed before"
		else
			put verdict deployed
		fi
		;;
	esac
}

# settle ends an activation whose process is gone. The caller holds the lock.
settle() { # $1 = reason
	[ -e "$D/verdict" ] && return
	new=$(get new)
	if [ ! -e "$D/phase" ]; then
		put verdict "not_started $1"
		return
	fi
	case $(get phase) in
	committed)
		succeed
		return
		;;
	set | boot)
		# The deployer confirmed it, or only a boot can start it.
		if { [ "$(cur)" = "$new" ] || waits_for_boot; } && commit; then
			succeed
			return
		fi
		;;
	esac
	if ! same_boot && [ "$(cur)" = "$new" ] && [ "$(profile)" = "$new" ]; then
		put verdict "deployed by a reboot"
	else
		back "$1"
	fi
}

# complaints prints the units that the switch could not start, and the managers of users whose activation failed. systemd
# does not list these as failed.
complaints() {
	tail -c "+$((logged + 1))" "$D/log" 2>/dev/null |
		sed -n -e '/ user unit /d' -e 's/^Failed to \(start\|restart\) \([^ :]*\).*/unit \2/p' \
			-e 's/^warning: user activation for \(.*\) failed$/user \1/p' |
		while read -r what name; do
			case $what in
			user) echo "user@$(id -u "$name").service" ;;
			unit) systemctl --quiet is-active "$name" || echo "$name" ;;
			esac
		done
}

# new_failures waits until it is clear whether the services that the switch started stay up. Then it records the units that
# failed with the new system, and fails if there are none. It compares before it writes: the disk may be full, and the
# reason for the failures.
new_failures() {
	end=$(($(uptime) + $(get units)))
	while [ "$(uptime)" -lt "$end" ] && services 2>/dev/null | grep -qv " stale$"; do sleep 1; done
	# One by one: an empty file of patterns matches every line in BusyBox.
	bad=$({
		failed_units
		complaints
	} | sort -u | while read -r unit; do grep -qxF -e "$unit" "$D/failed_before" || echo "$unit"; done)
	[ -n "$bad" ] || return
	write failed_new "$bad"
	while read -r unit; do unit_log "$unit"; done <"$D/failed_new" >"$D/journal"
	return 0
}

# observe records the running system, the profile and the boot default. They may be three different systems.
observe() {
	old=$(cur) default=$(boot_default)
	[ "$default" != unknown ] || default=
	# If the same system is activated again, the units that failed with it the first time still count as its own.
	if [ "$old" = "$new" ] && [ "$(head -n 1 "$BEFORE" 2>/dev/null)" = "$new" ]; then
		before=$(sed '1d; /^!/d' "$BEFORE")
	else
		before=$(failed_units)
	fi
	true >"$D/failed_before" || return
	[ -z "$before" ] || write failed_before "$before" || return
	[ -n "$default" ] || default=$(profile)
	# Another activation may have changed the running system since the deployer made this root.
	[ -z "$old" ] || ln -sfn "$old" "$ROOTS/old" || return
	# These files count only once there is a phase, so one sync is enough for all of them and for those of the deployer.
	write old "$old" && write oldgen "$(readlink "$P")" && write olddefault "${default:-$old}" &&
		write oldboot "$(boot_id)" && keep old oldgen olddefault oldboot new action limit check units guard wait activate.sh || return
	keep .
}

switch_failed() { # $1 = exit code
	if [ "$(cur)" = "$(get old)" ]; then # nothing was activated
		if [ -n "$busy" ] && restore_profile; then
			put verdict "locked $busy"
			return
		elif printed 'Pre-switch checks failed' && restore_profile; then
			put verdict check_refused
			return
		fi
	fi
	back "$(ended "the switch" "$1")"
}

# checked runs the pre-switch checks of the new system before anything is changed. It fails if that led to a result. The
# action "boot" runs its own checks, because some of them only forbid to activate the system now.
checked() {
	[ "$(get action)" != boot ] || return 0
	stc "$new" check "$(get check)"
	code=$?
	case $code in
	0)
		unchecked=1
		return 0
		;;
	124 | 137 | 143) put verdict check_timeout ;;
	*)
		if [ -n "$busy" ]; then
			put verdict "locked $busy"
		elif [ "$code" != 1 ]; then
			put verdict "check_failed $code"
		elif printed '^Usage: .*switch-to-configuration' && ! printed '[[|]check[]|]'; then
			return 0 # an older NixOS, which does not have this action
		elif [ "$(get action)" = switch ] && [ "$(get inhibitor)" = boot ]; then
			note code refused
			if commit; then succeed; else back "$reason"; fi
		else
			put verdict check_refused
		fi
		;;
	esac
	return 1
}

# activated checks the host after a switch with the exit code 0 or 4. It fails if the host rolled back, because the new
# system does not run or because its units failed.
activated() { # $1 = exit code
	if [ "$(cur)" != "$new" ]; then
		back "the switch exited with code $1, but did not activate the system"
	elif new_failures && [ "$(get policy)" = rollback ]; then
		back "units failed"
	else
		return 0
	fi
	return 1
}

# plain activates the system without a guard.
plain() {
	put phase profile || { put verdict "not_started the record could not be written"; return; }
	nix-env -p "$P" --set "$new" || { back "the profile could not be set"; return; }
	put phase switch || { back "the record could not be written"; return; }
	stc "$new" "$(get action)" "$(get limit)"
	code=$?
	note code "$code"
	case $code in
	0 | 4) if [ "$(get action)" = boot ] || activated "$code"; then succeed; fi ;;
	100)
		# Nothing was activated.
		if [ "$(get inhibitor)" = boot ]; then
			if commit; then succeed; else back "$reason"; fi
		elif restore_profile && restore_default; then
			put verdict init_changed
		else
			put verdict "rollback_failed the init interface changed"
		fi
		;;
	*) switch_failed "$code" ;;
	esac
}

# guarded runs the new system on trial, and makes it the profile and the boot default only after the confirmation.
guarded() {
	put phase test || { put verdict "not_started the record could not be written"; return; }
	stc "$new" test "$(get limit)"
	code=$?
	note code "$code"
	case $code in
	0 | 4) activated "$code" || return 0 ;;
	100)
		# Nothing was activated.
		if [ "$(get inhibitor)" != boot ]; then
			put verdict init_changed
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
	if [ "$(get guard)" = 0 ]; then
		# The action is "test", and nobody has to confirm it.
		if commit; then succeed; else back "$reason"; fi
		return
	fi
	put phase confirm || { back "the record could not be written"; return; }
	end=$(($(uptime) + $(get guard)))
	until [ -h "$D/decision" ] || [ "$(uptime)" -ge "$end" ]; do sleep 0.2; done
	# The first link counts, whether the host or the deployer made it.
	ln -s expired "$D/decision" 2>/dev/null && write decided "$(uptime)"
	if [ "$(readlink "$D/decision")" != confirmed ]; then
		reason=$(get why)
		back "${reason:-no confirmation within $(get guard) s}"
	elif commit; then
		succeed
	else
		back "$reason"
	fi
}

# done_meanwhile reports whether another activation has already activated the same system while this one waited for the
# lock. A second switch would restart the services again.
done_meanwhile() {
	[ "$i" -gt 0 ] && [ "$(get action)" = switch ] && [ -z "$(failed_units)" ] &&
		[ "$(cur)" = "$(get new)" ] && [ "$(profile)" = "$(get new)" ]
}

patience=$(get wait)
case $verb in
run)
	mkdir "$D/used" 2>/dev/null || exit 0
	write pid.tmp "$$" && mv "$D/pid.tmp" "$D/pid"
	command -v flock >/dev/null || { put verdict "not_started the host has no flock"; exit 0; }
	lock "$(get wait)"
	case $? in
	1) put verdict "locked $(cat "$RUN/holder" 2>/dev/null)"; exit 0 ;;
	2) put verdict "not_started the host's lock could not be written"; exit 0 ;;
	esac
	get who >"$RUN/holder"
	for other in "${D%/*}"/*/phase; do
		other=${other%/phase}
		[ "$other" = "$D" ] || [ -e "$other/verdict" ] || [ ! -d "$other" ] ||
			/bin/sh "$0" settle-held "$other" "the activation was interrupted"
	done
	if done_meanwhile; then
		put verdict "deployed by another run"
		exit 0
	fi
	new=$(get new)
	if ! observe; then
		put verdict "not_started the record could not be written"
	elif ! checked; then
		:
	elif [ "$(get guard)" -gt 0 ] || [ "$(get action)" = test ]; then
		guarded
	else
		plain
	fi
	;;
settle)
	[ "$(systemctl is-system-running 2>/dev/null)" = stopping ] && exit 0
	lock 600 && settle "$reason"
	;;
settle-held) settle "$reason" ;;
esac
