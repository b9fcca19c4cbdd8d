# Which units have failed. observe.sh and activate.sh both use this, so that they agree. Units that had failed before a deploy do
# not fail it, unless it changes them or an earlier deploy has broken them: see excusable, find_broken, and new_failures in activate.sh.

SNIPPET_FAILED="Activation script snippet '.*' failed" # as the activation script of NixOS prints it

# among reports whether the word $1 is one of the words $2.
among() { case " $2 " in *" $1 "*) ;; *) return 1 ;; esac; }

# without prints the words $1 that are not among the words $2.
without() (
	list=
	for word in $1; do among "$word" "$2 $list" || list="$list $word"; done
	printf '%s\n' "${list# }"
)

# find_broken sets broken to the units in $failed that a deploy has broken, and excused to the units whose failure is not our fault.
# It needs read_broken in records.sh.
find_broken() { # $1 = the running system
	broken=
	excused=$failed
	case $broken_rule in
	only) excused=$(without "$failed" "$broken_list") ;;
	except) excused=$broken_list ;;
	*) return 0 ;;
	esac
	broken=$(without "$failed" "$excused")
	# systemd does not list the manager of a user whose activation has failed. It counts until the next switch.
	[ "$broken_rule $broken_system" != "only $1" ] || for unit in $(without "$broken_list" "$broken"); do
		case $unit in user@*) broken="$broken${broken:+ }$unit" ;; esac
	done
}

# may_be_broken reports whether a failure of the unit $1 would count as the fault of a deploy.
may_be_broken() {
	if [ "$broken_rule" = except ]; then ! among "$1" "$broken_list"; else among "$1" "$broken_list"; fi
}

# clock sets now to the uptime, which no switch changes.
clock() {
	read -r now _ </proc/uptime
	now=${now%.*}
}

# boot_errors prints the snippets of the activation script that have failed during the boot, and fails if there are none.
# Where their output is depends on the initrd, and on whether the host is a container.
boot_errors() {
	{
		cat /run/log/stage-2-init.log
		journalctl --boot --quiet --no-pager --output=cat SYSLOG_IDENTIFIER=stage-2-init + _SYSTEMD_UNIT=initrd-nixos-activation.service
	} 2>/dev/null </dev/null | grep -E "$SNIPPET_FAILED"
}

# script_has_failed reports whether the last activation script of the running system $1 has failed, at the boot or later.
# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
script_has_failed() { # $2 = the result of read_activation
	case $2 in
	'') [ "$1" -ef /run/booted-system ] && boot_errors >/dev/null ;;
	ok) return 1 ;;
	*) [ "$1" -ef "$2" ] ;;
	esac
}

# definition prints the files that define the unit $2 in the system $1.
definition() {
	set -- "$1/etc/systemd/system/$2" "$1/etc/systemd/system/${2%%@*}@.${2##*.}" # an instance has a template
	cat "$1" "$1.d"/*.conf "$2" "$2.d"/*.conf 2>/dev/null
}

# excusable prints those of the failed units $3 that are the same in the systems $1 and $2, except the units $4. If any other
# one fails again, the deploy that has changed it has failed.
excusable() (
	list=
	for unit in $3; do
		among "$unit" "${4-}" || [ "$(definition "$1" "$unit")" != "$(definition "$2" "$unit")" ] || list="$list $unit"
	done
	printf '%s\n' "${list# }"
)

# endings reads from the journal how the service $1 has ended lately. systemd itself forgets the result at the next start,
# and at each switch. It prints how many seconds the last failed run lasted, and then a letter for each event: F for a
# failure, S for a success and R for an automatic restart.
endings() {
	journalctl --boot --quiet --no-pager --lines=4 --output=short-unix _PID=1 "UNIT=$1" \
		MESSAGE_ID=d9b373ed55a64feb8242e02dbe79a49c MESSAGE_ID=7ad2d189f7e94e70a38c781354912448 \
		MESSAGE_ID=5eb03494b6584870a536b337290809b3 2>/dev/null </dev/null | {
		events='' started=0 lasted=0
		while read -r time text; do
			case $text in
			*'Failed with result'*) events=${events}F lasted=$((${time%.*} - started)) ;;
			*'Scheduled restart job,'*) events=${events}R started=${time%.*} ;;
			*) events=${events}S ;;
			esac
		done
		echo "$lasted $events"
	}
}

# judge_unit prints NAME HEALTH SINCE for a unit that has failed or may still fail. HEALTH is "failed" or "well". SINCE is the
# uptime at which it began to run, "soon" if it may be about to start, or "never" if waiting changes nothing.
judge_unit() {
	case "$transient $state $trigger $description" in
	# A transient service with a timer is a probe, and may fail at any time. Podman leaves one behind if it stops a container.
	yes*".timer $description" | yes*' healthcheck run '*) return 0 ;;
	'yes failed '*) # the program that made this unit may try again
		printf '%s failed soon\n' "$id"
		return
		;;
	esac
	if [ "$state" = failed ] || [ "$reload" != success ]; then
		printf '%s failed never\n' "$id"
		return
	fi
	[ "$restart" != no ] || return 0
	case $state in
	running | reload*) age=$((now - since)) ;;
	dead | exited) return 0 ;;
	*) age=0 since=soon ;;
	esac
	longest=1800 # a service that stays up for longer is not in a crash loop
	[ "$age" -lt "$longest" ] || return 0
	history='0 ' health=well proof=$steady
	[ "$restarts$stopped" = 00 ] || history=$(endings "$id")
	case "$result $state $history" in
	exec-condition*) return 0 ;;
	success*FRFR)
		# A service in a crash loop looks well between two crashes. It has to last clearly longer than the last time.
		health=failed lasted=${history% *}
		[ "$lasted" -ge "$longest" ] || [ $((2 * lasted)) -le "$proof" ] || proof=$((2 * lasted))
		;;
	success*FR | "success auto-restart"*F) health=failed ;;
	success*SR | "success auto-restart"*) return 0 ;; # it ends on purpose
	success*S) ;;
	success*)
		[ "$restarts" = 0 ] || health=failed # the journal is late, or cannot be read
		if [ -n "${lacks_journal-}" ]; then
			# Only the journal shows why the service has ended, and after how long. So a restart counts only for a service that a
			# deploy has broken. That one crashed during the watch, so it has to last clearly longer than a watch.
			may_be_broken "$id" || return 0
			proof=$((2 * steady + 60))
		fi
		;;
	*) health=failed ;;
	esac
	[ "$age" -ge "$proof" ] || printf '%s %s %s\n' "$id" "$health" "$since"
}

# judge_units runs judge_unit for the units "$@", and for those that have failed or are starting or stopping. It fails if
# systemd does not answer.
judge_units() {
	listed=$(systemctl list-units --state=failed,activating,deactivating --plain --no-legend --no-pager --full) || return
	set -f
	IFS='
'
	for line in $listed; do
		set -- "$@" "${line%% *}"
	done
	unset IFS
	[ $# != 0 ] || return 0
	shown=$(systemctl show --property=Id,Description,Transient,TriggeredBy,Restart,SubState,Result,ReloadResult,NRestarts \
		--property=ActiveEnterTimestampMonotonic,InactiveEnterTimestampMonotonic -- "$@") || return
	clock
	printf '\n%s\n\n' "$shown" | {
		id=
		while IFS='=' read -r key value; do
			case $key in
			Id) id=$value ;;
			Transient) transient=$value ;;
			TriggeredBy) trigger=$value ;;
			Description) description=$value ;;
			Restart) restart=$value ;;
			SubState) state=$value ;;
			Result) result=$value ;;
			ReloadResult) reload=$value ;;
			NRestarts) restarts=$value ;;
			ActiveEnterTimestampMonotonic) since=$((value / 1000000)) ;;
			InactiveEnterTimestampMonotonic) stopped=$value ;;
			'')
				[ -z "$id" ] || judge_unit
				id='' transient=no trigger='' description=''
				restart=no state='' result=success reload=success restarts=0 since=0 stopped=0
				;;
			esac
		done
	}
}

# scan_units sets failed to the units that have failed, are in a crash loop, or could not be reloaded. It sets judged to the
# output of judge_units "$@". steady is how many seconds a service has to run before it counts as well.
#
# This costs the host several milliseconds for each service, more than anything else in our scripts.
scan_units() {
	failed='' judged='' tries=0
	until judged=$(judge_units "$@" </dev/null); do # systemd does not answer while it replaces itself
		[ $((tries += 1)) -lt 5 ] || return
		sleep 1
	done
	# shellcheck disable=SC2086 # three words for each unit
	set -- $judged
	while [ $# != 0 ]; do
		[ "$2" = well ] || among "$1" "$failed" || failed="$failed${failed:+ }$1"
		shift 3
	done
}

# on_watch is called while watch_units waits, with the seconds that are left, the services that it waits for, and those among them that
# have crashed. activate.sh replaces it.
# shellcheck disable=SC2317 # in activate.sh
on_watch() { :; }

# watch_units waits until it is clear whether the services that have started since the uptime $began stay up, except those in
# $failed_before. They have $units seconds to start, and then have to run for $steady seconds. With the $policy "rollback", the first
# unit that has failed for good decides. It ends with scan_units.
watch_units() {
	clock
	end=$((now + units)) watched=''
	# shellcheck disable=SC2086 # one argument for each unit
	while clock && if [ -n "$watched" ]; then scan_units $watched; else scan_units '*.service'; fi; do
		due=$now scanned=$watched watched='' crashed='' decided=''
		set -- $judged
		while [ $# != 0 ]; do
			next=0
			if among "$1" "$failed_before"; then
				:
			elif [ "$3" = never ]; then
				[ "${policy-}" != rollback ] || decided=yes
			elif [ "$3" != soon ] && [ "$3" -ge "$began" ] && [ "$3" -le "$end" ] && [ $(($3 + steady)) -gt "$now" ]; then
				next=$(($3 + steady))
			elif [ "$now" -lt "$end" ] && { [ "$3" = soon ] || [ "$2" = failed ]; }; then
				next=$((now + 1))
			fi
			[ "$next" -le "$due" ] || due=$next
			if [ "$next" != 0 ] && ! among "$1" "$watched"; then
				watched="$watched${watched:+ }$1"
				[ "$2" = well ] || crashed="$crashed${crashed:+ }$1"
			fi
			shift 3
		done
		[ -z "$decided" ] || watched=''
		if [ -n "$watched" ]; then
			on_watch $((due - now)) "$watched" "$crashed"
			sleep $((due - now < 3 ? due - now : 3))
		elif [ -z "$scanned" ]; then # otherwise, only a look at all services can end the watch
			return 0
		fi
	done
	return 1
}

# unit_log prints the last lines in the journal since the unit $1 was started, or also before if systemd has restarted it.
# Each begins with the name of the unit, which most messages of systemd contain already.
unit_log() {
	# On a busy host, the reason of a failure reaches the journal later than the failure is known.
	timeout 10 journalctl --sync >/dev/null 2>&1 </dev/null
	start=$(systemctl show --property=InvocationID --value "$1" 2>/dev/null </dev/null)
	# In a crash loop, the last start may not have failed yet.
	case $(systemctl show --property=NRestarts --value "$1" 2>/dev/null </dev/null) in [1-9]*) start='' ;; esac
	# The program's own lines have no invocation ID if it ended before journald looked it up. So the time of the start counts.
	since=$(journalctl --boot --quiet --no-pager --output=short-unix "INVOCATION_ID=${start:-none}" 2>/dev/null </dev/null |
		{ ! read -r time _ || echo "--since=@$time"; })
	# With --since, old versions of systemd take the first lines instead of the last ones, except with --reverse.
	count=$(journalctl --unit="$1" --boot ${since:+"$since"} --reverse --lines=10 --quiet --no-pager --output=json 2>/dev/null </dev/null |
		sed -n '$=')
	journalctl --unit="$1" --boot --lines="${count:-10}" --no-pager --output=cat 2>/dev/null </dev/null |
		while IFS= read -r line; do printf '%s: %s\n' "$1" "${line#"$1: "}"; done
}
