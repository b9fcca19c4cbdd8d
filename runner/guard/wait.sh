# Waits for the result of an activation or for a phase. Then prints the state of the record in lines of the form "KEY
# VALUE". The last line is "end yes". records.sh and the function boot_id come before this text.
#
# $1 = the name of the record
# $2 = how many seconds to wait at most
# $3 = how many lines of the log are known already
# $4 = the phase to wait for, or nothing
# $5 = the name of the deploy that waits
# $6 = true to return as soon as the log has a new line

load_record "$1" && { [ -d "$D" ] || mkdir -m 700 "$D"; } # a reboot removes the directory
listen "$5"
read -r now _ </proc/uptime
end=$((${now%.*} + $2))
while :; do
	read -r now _ </proc/uptime
	[ ! -d "$D" ] || echo "${now%.*}" >"$D/reader.$5"
	# Check the unit before looking for the result: in the other order, a result can be missed.
	if alive "$1"; then state=alive; else state=gone; fi
	load_record "$1" || state=none
	[ -z "$verdict" ] || state=ended
	if [ -n "$fallback" ]; then
		in_trial "$1" && here=trial || here=other
		read -r boot </proc/sys/kernel/random/boot_id
		case $state:$here:$phase in
		alive:other:trial) [ "$boot" != "$oldboot" ] || state=armed ;;
		gone:trial:trial) state=booted ;;
		alive:trial:back*) state=leaving ;;
		alive:other:back*) ! rm "$D/keyless" 2>/dev/null || state=keyless ;;
		esac
	fi
	[ "$state" = alive ] && [ "${now%.*}" -lt "$end" ] && [ "$phase" != "${4:-none}" ] || break
	if [ "${6-}" != true ]; then
		await 3
	elif [ -s "$D/log" ] && [ "$(wc -l <"$D/log")" != "$3" ]; then
		break
	else
		await 0.2
	fi
done
echo state "$state"
[ -z "$phase" ] || echo phase "$phase"
for unit in $unstarted; do echo unstarted "$unit"; done
if [ -n "$fallback" ]; then
	echo fallback "$fallback"
	echo boot "$(boot_id)"
	echo trialboot "$trialboot"
	[ "$boot" = "$oldboot" ] || echo rebooted yes
fi
[ -z "$old" ] || echo old "$oldbase"
if [ "$state" = ended ]; then
	echo verdict "$verdict"
	echo kind "$kind"
	[ ! -e "$D/cause" ] || sed 's/^/cause /' "$D/cause"
	[ ! -e "$D/journal" ] || sed 's/^/journal /' "$D/journal"
fi

# The log: at most 500 lines, and at most 4000 bytes of each.
if [ -s "$D/log" ]; then
	if [ "$state" = alive ]; then n=$(wc -l <"$D/log"); else n=$(sed -n '$=' "$D/log"); fi
	n=${n:-0} from=$(($3 + 1))
	[ "$n" -ge "$3" ] || from=1 # after a reboot, the log begins again
	if [ "$n" -ge $((from + 500)) ]; then
		echo log "… $((n - from - 499)) more lines are in the log on the host"
		from=$((n - 499))
	fi
	[ "$n" -lt "$from" ] || sed -n "${from},${n}p" "$D/log" | cut -b 1-4000 | sed 's/^/log /'
	echo logged "$n"
fi
echo end yes
