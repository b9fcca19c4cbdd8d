# Writes the text $3 to the file $1, for a job of the user $2. Other packages also create /etc/cron.d, and the crond of
# BusyBox does not read it.

set -e
daemon=$(command -v cron || command -v crond) || daemon=/lib/systemd/system-generators/systemd-crontab-generator
[ -d "${1%/*}" ] && [ -x "$daemon" ] && ! readlink -f "$daemon" | grep -q busybox ||
	fail "the host has no cron daemon that reads ${1%/*}; install the package cron or cronie in an earlier step, or use a timer"
id -u -- "$2" >/dev/null 2>&1 || fail "there is no user $2, so cron would ignore the job; create the user in an earlier step"
receipt
put "$1" "$3"
