# Which units have failed, and whose fault that is. observe.sh and activate.sh both use this, so that they agree.
#
#   failed        A unit has failed, is in a crash loop, could not be reloaded, or runs again after a failure.
#   broken        One of our deploys has made it fail. It counts for each later deploy, until it has succeeded or is removed.
#   old failure   It was failing before the deploy, and is not broken. It only warns.
#   job           systemd is still starting the unit, or is about to. A oneshot service is in that state until it ends.

# The IDs of messages in the journal, from sd-messages.h.
UNIT_FAILED=d9b373ed55a64feb8242e02dbe79a49c UNIT_SUCCEEDED=7ad2d189f7e94e70a38c781354912448
UNIT_RESTARTS=5eb03494b6584870a536b337290809b3 UNIT_STARTED=39f53479d3a045ac8e11786248231fbf
UNIT_RELOADED=7b05ebc668384222baa8881179cfda54

SNIPPET_FAILED="Activation script snippet '.*' failed" # as the activation script of NixOS prints it

# among reports whether the word $1 is one of the words $2.
among() { case " $2 " in *" $1 "*) ;; *) return 1 ;; esac; }

# without prints the words $1 that are not among the words $2.
without() (
	list=
	for word in $1; do among "$word" "$2 $list" || list="$list $word"; done
	printf '%s\n' "${list# }"
)

# blamed prints those of the failed units $1 that count against a deploy: all except the old failures $2, and the managers of users,
# which any user can break.
blamed() (
	spared=$2
	for unit in $1; do case $unit in user@*) spared="$spared $unit" ;; esac; done
	without "$1" "$spared"
)

# cleared prints those of the units $1 that are inactive, but have not ended with a success. Each switch resets the failed units, and
# starts only some of them again. A unit that nothing wants any more, or that a condition has skipped, counts as removed.
# shellcheck disable=SC2086 # one argument for each unit
cleared() {
	[ -n "$1" ] && [ -z "${lacks_journal-}" ] || return 0
	timeout 10 journalctl --sync >/dev/null 2>&1 </dev/null
	systemctl list-units --state=inactive --plain --no-legend --no-pager --full -- $1 </dev/null | while read -r unit load _; do
		shown=$(systemctl show --property=Type,WantedBy,RequiredBy,BoundBy,TriggeredBy,ConditionResult,ConditionTimestampMonotonic -- "$unit" </dev/null)
		case "$load $shown" in loaded*By=[![:space:]]*) ;; *) continue ;; esac
		case "$shown $(endings "$unit")" in
		*Type=oneshot*S | *ConditionResult=no*Monotonic=[1-9]*) ;;
		*FRS | *[!S]) printf '%s ' "$unit" ;; # the first was stopped in a crash loop
		esac
	done
}

# unreloaded follows cleared, and prints those of the units $1 that still run after a failed reload. Each switch resets that result too.
unreloaded() (
	for unit in $1; do
		journalctl --boot --quiet --no-pager --lines=1 --output=cat _PID=1 "UNIT=$unit" "MESSAGE_ID=$UNIT_RELOADED" \
			"MESSAGE_ID=$UNIT_STARTED" 2>/dev/null | grep -q '^Reload failed' || continue
		! systemctl --quiet is-active -- "$unit" || printf '%s ' "$unit"
	done
) </dev/null

# has_finished reports whether the job $1 has succeeded since a deploy has listed it as broken. A later failure has another cause.
has_finished() {
	journalctl --quiet --no-pager --lines=1 --output=cat --since="@$(($(stat -c %Y "$BROKEN") + 1))" _PID=1 "UNIT=$1" \
		"MESSAGE_ID=$UNIT_STARTED" 2>/dev/null </dev/null | grep -q '^Finished '
}

# find_broken follows scan_units. It sets broken, and sets unfinished to the jobs of earlier deploys that still run. It needs records.sh.
find_broken() {
	read_broken
	broken='' unfinished=''
	[ -z "$unchecked_boot" ] || broken=$(blamed "$failed" "$failed_before_boot")
	[ -n "$broken_list" ] || return 0
	set -- "$failed $(cleared "$broken_list") $(unreloaded "$broken_list")"
	for unit in $(without "$broken_list" "$broken"); do
		if ! among "$unit" "$1 $jobs" || has_finished "$unit"; then continue; fi
		! among "$unit" "$1" || broken="$broken${broken:+ }$unit"
		! among "$unit" "$jobs" || unfinished="$unfinished${unfinished:+ }$unit"
	done
}

# old_failures follows find_broken, and prints the old failures. Only the journal has those that an earlier switch has reset.
old_failures() {
	set -- "$(journalctl --boot --quiet --no-pager --lines=1000 --output=cat --output-fields=UNIT _PID=1 "MESSAGE_ID=$UNIT_FAILED" 2>/dev/null </dev/null)"
	[ -z "$failed$failed_before_boot$1" ] || without "$failed $failed_before_boot $(cleared "$(without "$1" "$failed")")" "$broken"
}

# may_be_broken reports whether a failure of the unit $1 would count as the fault of a deploy.
may_be_broken() {
	among "$1" "$broken_list" || { [ -n "$unchecked_boot" ] && ! among "$1" "$failed_before_boot"; }
}

# clock sets now to the uptime, which no switch changes.
clock() {
	read -r now _ </proc/uptime
	now=${now%.*}
}

# boot_errors prints the snippets of the activation script that have failed during the boot, and fails if there are none.
# Where their output is depends on the initrd, and on whether the host is a container. Any user can choose an identifier.
boot_errors() {
	{
		cat /run/log/stage-2-init.log
		journalctl --boot --quiet --no-pager --output=cat SYSLOG_IDENTIFIER=stage-2-init _TRANSPORT=kernel + \
			SYSLOG_IDENTIFIER=stage-2-init _UID=0 + _SYSTEMD_UNIT=initrd-nixos-activation.service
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

# endings reads from the journal how the service $1 has ended lately. systemd itself forgets the result at the next start,
# and at each switch. It prints how many seconds the last failed run lasted, and then a letter for each event: F for a
# failure, S for a success and R for an automatic restart.
endings() {
	journalctl --boot --quiet --no-pager --lines=4 --output=short-unix _PID=1 "UNIT=$1" \
		"MESSAGE_ID=$UNIT_FAILED" "MESSAGE_ID=$UNIT_SUCCEEDED" "MESSAGE_ID=$UNIT_RESTARTS" 2>/dev/null </dev/null | {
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
# uptime at which it began to run, "job:ID" for a job, "soon" if it may be about to start, "never" if waiting changes nothing,
# or "reload" if only its reload has failed.
judge_unit() {
	case "$transient $state $trigger $description" in
	# A transient service with a timer is a probe, and may fail at any time. Podman leaves one behind if it stops a container.
	yes*".timer $description" | yes*' healthcheck run '*) return 0 ;;
	'yes failed '*) # the program that made this unit may try again
		printf '%s failed soon\n' "$id"
		return
		;;
	esac
	if [ "$state" = failed ]; then
		printf '%s failed never\n' "$id"
		return
	elif [ "$reload" != success ]; then
		printf '%s failed reload\n' "$id"
		return
	fi
	case "${job:+job} $restarts $state" in
	'job 0 dead' | 'job 0 condition' | 'job 0 start'* | 'job 0 mounting')
		health=well
		# If a timer runs "tf-hosts status", one failure must not make all later runs fail.
		[ "$stopped" = 0 ] || [ "$invocation" = "${own_invocation:-none}" ] || case $(endings "$id") in *F | *FR) health=failed ;; esac
		printf '%s %s job:%s\n' "$id" "$health" "$job"
		return
		;;
	esac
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
		--property=Job,InvocationID,ActiveEnterTimestampMonotonic,InactiveEnterTimestampMonotonic -- "$@") || return
	clock
	printf '\n%s\n\n' "$shown" | {
		id=
		while IFS='=' read -r key value; do
			case $key in
			Id) id=$value ;;
			Transient) transient=$value ;;
			TriggeredBy) trigger=$value ;;
			Description) description=$value ;;
			Job) job=$value ;;
			InvocationID) invocation=$value ;;
			Restart) restart=$value ;;
			SubState) state=$value ;;
			Result) result=$value ;;
			ReloadResult) reload=$value ;;
			NRestarts) restarts=$value ;;
			ActiveEnterTimestampMonotonic) since=$((value / 1000000)) ;;
			InactiveEnterTimestampMonotonic) stopped=$value ;;
			'')
				[ -z "$id" ] || judge_unit
				id='' transient=no trigger='' description='' job='' invocation=''
				restart=no state='' result=success reload=success restarts=0 since=0 stopped=0
				;;
			esac
		done
	}
}

# scan_units sets failed and jobs, and sets judged to the output of judge_units "$@".
# steady is how many seconds a service has to run before it counts as well.
#
# This costs the host several milliseconds for each service, more than anything else in our scripts.
scan_units() {
	failed='' jobs='' judged='' tries=0
	until judged=$(judge_units "$@" </dev/null); do # systemd does not answer while it replaces itself
		[ $((tries += 1)) -lt 5 ] || return
		sleep 1
	done
	# shellcheck disable=SC2086 # three words for each unit
	set -- $judged
	while [ $# != 0 ]; do
		[ "$2" = well ] || among "$1" "$failed" || failed="$failed${failed:+ }$1"
		case $3 in job:*) jobs="$jobs $1" ;; esac
		shift 3
	done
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
