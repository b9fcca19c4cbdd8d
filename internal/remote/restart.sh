# Restarts the host through its boot loader, or with the command line $1. It ends before the host goes down.

PATH=$PATH:/run/current-system/sw/bin:/usr/sbin:/usr/bin:/sbin:/bin
export SYSTEMCTL_SKIP_AUTO_KEXEC=1 SYSTEMCTL_SKIP_AUTO_SOFT_REBOOT=1
if [ -z "${1-}" ] && [ -d /run/systemd/system ]; then
	systemctl --no-block reboot
else
	(sleep 1; exec /bin/sh -c "${1:-reboot}") </dev/null >/dev/null 2>&1 &
fi
