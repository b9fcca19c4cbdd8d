# Prints "age SECONDS", the time since the host has booted, or nothing if that is unknown. It does not need root.
#
# A container has the uptime of its kernel, so the start of process 1 is subtracted. It is not subtracted if other users
# cannot see that process, or if the container has an uptime of its own, as with LXCFS.
PATH=$PATH:/run/current-system/sw/bin:/usr/bin:/bin
if read -r now _ </proc/uptime; then
	now=${now%.*}${now#*.}
	start=$(sed 's/.*) //' /proc/1/stat 2>/dev/null | cut -d ' ' -f 20)
	[ -n "$start" ] && [ "$start" -le "$now" ] || start=0
	echo "age $(((${now#0} - start) / 100))"
fi
