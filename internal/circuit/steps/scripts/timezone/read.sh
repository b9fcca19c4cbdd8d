# Prints what /etc/localtime points to, or nothing if it is missing or a copy of a time zone.

if [ -L /etc/localtime ]; then readlink /etc/localtime || unreadable "readlink failed for /etc/localtime"
elif [ -e /etc/localtime ]; then
	[ -f /etc/localtime ] && { [ ! -s /etc/localtime ] || [ "$(head -c 4 /etc/localtime)" = TZif ]; } ||
		unreadable "/etc/localtime is neither a symbolic link nor a time zone that this login can read"
fi
