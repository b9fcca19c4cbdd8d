# Restarts the host with the command line $1, or as the system does it, after this script has ended.

receipt
line=$1
if [ -z "$line" ]; then
	if command -v systemctl >/dev/null; then line='systemctl reboot'; else line='shutdown -r now'; fi
fi
(sleep 1; exec /bin/sh -c "$line") </dev/null >/dev/null 2>&1 &
