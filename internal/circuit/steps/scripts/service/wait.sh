# Waits until systemd answers. systemd does not answer while it executes itself again, for example after an upgrade of
# libc.

tries=0
while [ "$tries" -lt 30 ] && [ -d /run/systemd/system ] && ! systemctl show -p Version >/dev/null 2>&1; do
	tries=$((tries + 1))
	sleep 1
done
