# When a service that has just started has settled, so that its watch can end early. Nodes and circuits share this rule.
#
# Listening alone proves nothing: many servers listen first, and then fail while they load. But those are busy until they fail.

CGROUPS=/sys/fs/cgroup PROC=/proc

# listens reports whether a process in the cgroup $1 listens on a TCP or Unix socket, or has a UDP port below those of clients.
listens() (
	pids=$(find "$1" -name cgroup.procs -exec cat {} + | head -n 8) # a server starts its workers after it has its sockets
	for pid in $pids; do
		inodes=$(stat -c %N "$PROC/$pid/fd/"* | sed -n 's/.*socket:\[\([0-9]*\)\].*/\1/p' | paste -sd'|')
		[ -n "$inodes" ] || continue
		cd "$PROC/$pid/net" || continue
		! grep -Eqs -e "(:0000 0A|:[0-7]... 0+:0000 07)( +[^ ]+){5} +($inodes) " -e " 00010000 .... .. +($inodes) " tcp tcp6 udp udp6 unix || return 0
	done
	return 1
) 2>/dev/null

# demand prints the microseconds in which the cgroup $1 has used a processor, or has waited for one, for a disk or for memory. Without
# the waits, a service that starves on a busy host would look idle. It fails without cgroup v2 or pressure stall information.
demand() (
	read -r _ sum <"$1/cpu.stat" || return
	for resource in cpu io memory; do
		read -r some <"$1/$resource.pressure" || return
		sum=$((sum + ${some##*total=}))
	done
	echo "$sum"
) 2>/dev/null

# readiness prints the ID of the current start of the service $1, and its demand. It returns 1 if the service has crashed, or neither
# listens nor has reported readiness, and 2 if the host cannot show the facts.
readiness() (
	shown=$(systemctl show --property=Type,SubState,NRestarts,ControlGroup,InvocationID -- "$1" </dev/null) || return 1
	type='' group='' start=''
	for property in $shown; do
		case $property in
		SubState=running | NRestarts=0) ;;
		SubState=* | NRestarts=*) return 1 ;;
		Type=*) type=${property#*=} ;;
		ControlGroup=*) group=${property#*=} ;;
		InvocationID=*) start=${property#*=} ;;
		esac
	done
	# Without pam_systemd, this script runs in the unit of the SSH server, and would measure itself.
	[ -n "$group" ] && ! grep -qsxF "0::$group" "$PROC/$$/cgroup" && used=$(demand "$CGROUPS$group") || return 2
	case $type in notify* | dbus) ;; *) listens "$CGROUPS$group" || return 1 ;; esac
	echo "$start $used"
)

# has_settled reports whether the service $1 is ready, and has been idle for two seconds since then. Call it once a second. It returns 2 as
# readiness does. samples has a word START:DEMAND:IDLE_SECONDS for each call, the newest first.
has_settled() {
	sample=$(readiness "$1") || return
	set -- "${sample% *}" "${sample#* }"
	idle=0
	for sample in ${samples-}; do
		[ "${sample%%:*}" = "$1" ] || continue
		sample=${sample#*:}
		[ "${sample#*:}" -lt 2 ] || return 0
		[ $(($2 - ${sample%:*})) -gt 30000 ] || idle=$((${sample#*:} + 1)) # 3% of a core; idle servers were measured at up to 1%
		break
	done
	samples="$1:$2:$idle ${samples-}"
	[ "$idle" = 2 ]
}
