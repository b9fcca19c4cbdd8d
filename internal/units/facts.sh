# These functions print what systemd, the journal and the kernel know about units. They decide nothing, and change nothing. Parse in
# facts.go lists their lines. lines.sh of package remote comes before this text.

# The IDs of messages in the journal, from sd-messages.h. facts.go has their meanings.
UNIT_FAILED=d9b373ed55a64feb8242e02dbe79a49c UNIT_STARTED=39f53479d3a045ac8e11786248231fbf
UNIT_EVENTS="MESSAGE_ID=$UNIT_FAILED MESSAGE_ID=$UNIT_STARTED MESSAGE_ID=7ad2d189f7e94e70a38c781354912448
	MESSAGE_ID=5eb03494b6584870a536b337290809b3 MESSAGE_ID=7b05ebc668384222baa8881179cfda54 MESSAGE_ID=be02cf6855d2428ba40df7e9d022f03d"
UNIT_PROPERTIES=Id,Description,Type,Transient,LoadState,UnitFileState,ActiveState,SubState,Result,ReloadResult,RemainAfterExit,Restart
UNIT_PROPERTIES=$UNIT_PROPERTIES,NRestarts,Job,InvocationID,ControlGroup,ConditionResult,ConditionTimestampMonotonic
UNIT_PROPERTIES=$UNIT_PROPERTIES,WantedBy,RequiredBy,BoundBy,TriggeredBy,ConsistsOf,PropagatesReloadTo,StateChangeTimestampMonotonic
UNIT_PROPERTIES=$UNIT_PROPERTIES,InactiveExitTimestampMonotonic,ActiveEnterTimestampMonotonic,InactiveEnterTimestampMonotonic

# among reports whether the word $1 is one of the words $2.
among() { case " $2 " in *" $1 "*) ;; *) return 1 ;; esac; }

# ask_systemd runs systemctl, and sets answer to its output. systemd does not answer while it replaces itself.
ask_systemd() {
	local tries=0
	until answer=$(systemctl --no-pager "$@" </dev/null); do
		[ -d /run/systemd/system ] && [ $((tries += 1)) -lt "${systemd_patience:-5}" ] || return
		sleep 1
	done
}

# ask_journal prints the messages of systemd in this boot that match.
ask_journal() { journalctl --boot --quiet --no-pager _PID=1 "$@" 2>/dev/null </dev/null; }

# read_uptime sets uptime, in hundredths of a second.
read_uptime() {
	read -r uptime _ </proc/uptime
	uptime=$((${uptime%.*} * 100 + 1${uptime#*.} - 100))
}

# print_clock prints both times of the newest message, and the time now.
print_clock() {
	local word
	for word in $(ask_journal --lines=1 --output=export --output-fields=_PID); do
		case $word in __*_TIMESTAMP=*) echo journal "$word" ;; esac
	done
	word=$(date +%s.%N)
	read_uptime
	echo date "$word" "$uptime"
}

# listens reports whether a process in the cgroup $1 listens on a TCP or Unix socket, or has a UDP port below those of clients.
# shellcheck disable=SC2012,SC2086 # one argument for each file, and their names are numbers
listens() {
	local file pid count=0 open='' tables='' word inodes=''
	for file in "$1/cgroup.procs" "$1"/*/cgroup.procs "$1"/*/*/cgroup.procs "$1"/*/*/*/cgroup.procs; do
		while read -r pid && [ $((count += 1)) -le 8 ]; do # a server starts its workers after it has its sockets
			open="$open /proc/$pid/fd/"
			for word in unix tcp tcp6 udp udp6; do tables="$tables /proc/$pid/net/$word"; done
		done <"$file"
	done
	for word in ${open:+$(ls -ln $open | sed -n 's/.* socket:\[\([0-9]*\)\]$/\1/p')}; do inodes="$inodes${inodes:+|}$word"; done
	[ -n "$inodes" ] && grep -Eq -e "(:0000 0A|:[0-7]... 0+:0000 07)( +[^ ]+){5} +($inodes) " -e " 00010000 .... .. +($inodes) " $tables
} 2>/dev/null

# print_load prints for how many microseconds the cgroup $1 has used a processor, and has waited for one, for a disk and for memory. With
# $2, it also prints whether the cgroup listens, unless it has not run since the last call. It needs cgroup v2 with pressure stall information.
print_load() {
	local dir="/sys/fs/cgroup$1" used cpu io memory socket=-
	{
		read -r _ used <"$dir/cpu.stat" && read -r cpu <"$dir/cpu.pressure" && read -r io <"$dir/io.pressure" &&
			read -r memory <"$dir/memory.pressure"
	} 2>/dev/null || return 0
	if [ -n "$2" ] && ! among "$1=$used" "${sampled-}"; then
		sampled="$1=$used ${sampled-}"
		! listens "$dir" || socket=listens
	fi
	read_uptime
	echo load "$1" "$uptime" "$used" "${cpu##*=}" "${io##*=}" "${memory##*=}" "$socket"
}

# sample_until waits until the uptime $1, and meanwhile prints the load of the cgroups $2 four times a second. If that time is more than
# ten seconds away, the host has restarted since the deployer chose it.
sample_until() {
	local group pause
	while read_uptime && pause=$(($1 - uptime)) && [ "$pause" -gt 0 ] && [ "$pause" -le 1000 ]; do
		for group in $2; do print_load "$group" sockets; done
		[ -z "$2" ] || [ "$pause" -le 25 ] || pause=25
		sleep "$((pause / 100)).$((pause / 10 % 10))$((pause % 10))" 2>/dev/null || sleep 1
	done
}

# print_units prints the facts of the units $1, in that order. It fails if systemd does not answer.
#
# Each call of journalctl costs as much as a unit. So events are printed only for the units $2, and for those that are neither active nor
# failed, or that systemd has restarted. The load is printed only during a watch, which sets $3.
# shellcheck disable=SC2086 # one argument for each unit and each match
print_units() {
	local answer line unit='' group='' eventful='' restarts='' timed="$3"
	read -r line </proc/sys/kernel/random/boot_id && echo boot_id "$line"
	while read -r line; do case $line in 0::*) echo cgroup "${line#0::}" ;; esac; done </proc/self/cgroup
	read_uptime
	echo uptime "$uptime"
	[ -n "$1" ] || return 0
	ask_systemd show --property="$UNIT_PROPERTIES" -- $1 || return
	printf '%s\n\n' "$answer" | {
		while read -r line; do
			case $line in
			Id=*) unit=${line#*=} ;;
			ControlGroup=*) group=${line#*=} ;;
			Restart=no | ActiveState=active | ActiveState=failed) ;;
			Restart=*) restarts=yes ;;
			ActiveState=* | NRestarts=[1-9]*) eventful=yes ;;
			esac
			case $line in
			*=?*) printf 'property %s\n' "$line" ;;
			'')
				[ -z "$3" ] || [ -z "$group" ] || print_load "$group" "$restarts"
				if [ -n "$eventful" ] || among "$unit" "$2"; then
					timed=yes
					ask_journal --lines=12 --output=export --output-fields=MESSAGE_ID,JOB_RESULT "UNIT=$unit" $UNIT_EVENTS |
						sed -En 's/^(__MONOTONIC_TIMESTAMP|MESSAGE_ID|JOB_RESULT)=/event &/p'
				fi
				echo unit "$unit"
				unit='' group='' eventful='' restarts=''
				;;
			esac
		done
		[ -z "$timed" ] || print_clock
	}
}
