# print_host is print_units for all units that matter, because each unit costs the host several milliseconds. Besides $1 and $2, those are the
# units that have failed in this boot, that are starting or stopping, and the services with a start that is not among $4, unless that is empty.
# facts.sh comes before this text.
print_host() (
	set -f
	asked='' suspects=$2 started='' invocations='' unit=''
	for word in $1 $2; do among "$word" "$asked" || asked="$asked $word"; done

	# systemd publishes the ID of each start as a link. Eight digits are enough to tell them apart.
	# shellcheck disable=SC2045 # unit names have no spaces
	for word in $(ls -ln /run/systemd/units 2>/dev/null); do
		case $unit:$word in
		:invocation:*.service) unit=${word#*:} ;;
		:* | *':->') ;;
		*)
			word=${word%????????????????????????}
			among "$word" "${4:-$word}" || started="$started $unit"
			invocations="$invocations $word" unit=''
			;;
		esac
	done
	echo "invocations -$invocations"

	# A service in a crash loop looks well between two crashes, and each switch resets the failed units. Only the journal still has them.
	for word in $(ask_journal --lines=1000 --output=cat --output-fields=UNIT "MESSAGE_ID=$UNIT_FAILED" + _PID=1 JOB_TYPE=reload JOB_RESULT=failed); do
		among "$word" "$suspects" || suspects="$suspects $word"
	done
	# Only root can write to /run. Other users need a group such as wheel for the journal, and otherwise have to ask about each service.
	if [ -w /run ] || [ -n "$(ask_journal --lines=1)" ]; then journal=yes; else journal=no; fi

	ask_systemd list-units --all --plain --no-legend --full || return
	is_watch=$3 found='' IFS='
'
	for line in $answer; do
		unset IFS
		# shellcheck disable=SC2086 # UNIT LOAD ACTIVE SUB JOB
		set -- $line
		case $1:${3-}:${5-}:$journal in
		*:failed:* | *activating:* | *.service:*start:* | *.service:active:*:no) ;;
		*) among "$1" "$suspects$started" || continue ;;
		esac
		among "$1" "$asked" || found="$found $1"
	done
	unset IFS
	print_units "$asked$found" "$suspects" "$is_watch"
)
