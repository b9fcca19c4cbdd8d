# Prints an identifier of the current boot, and whether the host needs a restart.

if [ -e /run/reboot-required ] || [ -e /var/run/reboot-required ]; then echo yes
elif ! command -v needs-restarting >/dev/null || needs-restarting -r >/dev/null 2>&1; then echo no
elif [ $? = 1 ]; then echo yes
else unreadable "needs-restarting failed"
fi
