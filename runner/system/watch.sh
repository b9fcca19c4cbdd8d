# The watch of units after a switch or a boot. failedunits.sh, records.sh and settled.sh of the steps come before this text.
#
# It reads these variables:
#
#   began           the uptime at which the switch began, or 0 after a boot
#   judged_before   what scan_units found before the switch, or nothing after a boot
#   scripted        what find_scripted found before the switch, or nothing
#   failed_before   the old failures, for which it does not wait
#   units steady    the seconds that units have to start, and that a service then has to stay up
#   settles         true if a service that has settled needs no further watch
#   policy          with "rollback", the first unit that has failed for good ends the watch

# on_watch is called while watch_units waits, with the seconds that are left, the units that it waits for, and those among them that
# have crashed. activate.sh replaces it.
# shellcheck disable=SC2317 # in activate.sh
on_watch() { :; }

# find_scripted prints those of the broken units $1 that no other unit starts, so a script has. Such a unit is removed only with its
# file. The instances of templates are left out, because most are made for a single event.
find_scripted() (
	for unit in $1; do
		case $unit$(systemctl show --property=WantedBy,RequiredBy,BoundBy,TriggeredBy,OnFailureOf -- "$unit") in
		*@* | *=[![:space:]]*) ;;
		*) printf '%s ' "$unit" ;;
		esac
	done
) </dev/null

# retry_broken starts or reloads the broken units that the switch or the boot has only reset.
# shellcheck disable=SC2046 # one argument for each unit
retry_broken() {
	read_broken
	[ -n "$broken_list" ] || return 0
	set -- $(cleared "$broken_list")
	for unit in ${scripted-}; do
		case "$(systemctl show --property=LoadState,ActiveState -- "$unit" </dev/null) $(endings "$unit")" in
		*=loaded*=inactive*F) set -- "$@" "$unit" ;;
		esac
	done
	if [ $# != 0 ]; then
		echo "starting the following units: $*"
		systemctl --no-block start -- "$@" </dev/null
	fi
	set -- $(unreloaded "$broken_list")
	if [ $# != 0 ]; then
		echo "reloading the following units: $*"
		timeout "$units" systemctl reload -- "$@" </dev/null || : # the watch finds the failure
	fi
}

# was_started reports whether the unit $1 has started since the switch began.
was_started() { [ $(($(systemctl show --property=InactiveExitTimestampMonotonic --value -- "$1" </dev/null) / 1000000)) -ge "$began" ]; }

# excused prints the units that may fail after a switch without its fault: the old failures, and the jobs that were already running. An
# old failure of a reload does not excuse a new start.
excused() (
	# shellcheck disable=SC2086 # three words for each unit
	set -- $judged_before
	running='' restarted=''
	while [ $# != 0 ]; do
		case $3 in
		job:*) among "$1" "$broken_list" || was_started "$1" || running="$running $1" ;;
		reload) ! was_started "$1" || restarted="$restarted $1" ;;
		esac
		shift 3
	done
	without "$failed_before $running" "$restarted"
)

# is_our_job reports whether this deploy has started the job $2 of the unit $1. A timer is "running" only if it has started its unit.
is_our_job() (
	for word in $judged_before; do [ "$word" != "$2" ] || return; done
	for timer in $(systemctl show --property=TriggeredBy --value -- "$1"); do
		case $timer:$(systemctl show --property=SubState --value -- "$timer") in *.timer:running) ;; *) continue ;; esac
		[ $(($(systemctl show --property=ActiveEnterTimestampMonotonic --value -- "$timer") / 1000000)) -ge "$began" ] || return
	done
) </dev/null

# plan_watch gets a line of judge_unit. It sets next to the uptime until which the unit needs the watch, and updates unfinished, decided and pause.
plan_watch() {
	next=0
	[ -n "$(blamed "$1" "$failed_before")" ] || return 0
	case $3 in
	never | reload) [ "$policy" != rollback ] || decided=yes ;;
	soon) next=$end pause=1 ;;
	job:*)
		if [ "$2" = failed ] || is_our_job "$1" "$3"; then next=$end pause=1; fi
		if [ "$next" != 0 ] || among "$1" "$broken_list"; then unfinished="$unfinished $1"; fi
		;;
	*)
		if [ "$3" -ge "$began" ] && [ "$3" -le "$end" ] && [ $(($3 + steady)) -gt "$now" ]; then
			next=$(($3 + steady))
			[ "$2 $settles" = 'well true' ] || return 0
			if has_settled "$1"; then next=0; else pause=1; fi
		elif [ "$2" = failed ]; then
			next=$end pause=1
		fi
		;;
	esac
}

# watch_units waits until the jobs of the deploy have ended, and until it is clear whether its services stay up. It ends with
# scan_units, and sets unfinished to the jobs of deploys that still run. It fails if systemd does not answer.
watch_units() {
	retry_broken
	clock
	end=$((now + units)) watched=''
	# shellcheck disable=SC2086 # one argument for each unit
	while clock && if [ -n "$watched" ]; then scan_units $watched; else scan_units '*.service'; fi; do
		due=$now scanned=$watched watched='' crashed='' decided='' unfinished='' pause=3
		set -- $judged
		while [ $# != 0 ]; do
			if ! among "$1" "$watched" && plan_watch "$1" "$2" "$3" && [ "$next" -gt "$now" ]; then
				watched="$watched${watched:+ }$1"
				[ "$next" -le "$due" ] || due=$next
				[ "$2" = well ] || among "$1" "$jobs" || crashed="$crashed${crashed:+ }$1"
			fi
			shift 3
		done
		[ -z "$decided" ] || watched=''
		if [ -n "$watched" ]; then
			on_watch $((due - now)) "$watched" "$crashed"
			sleep $((due - now < pause ? due - now : pause))
		elif [ -z "$scanned" ]; then # otherwise, only a look at all services can end the watch
			return 0
		fi
	done
	return 1
}
