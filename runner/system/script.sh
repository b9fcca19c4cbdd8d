# These functions find out whether the activation script of NixOS has failed.

SNIPPET_FAILED="Activation script snippet '.*' failed" # as that script prints it

# boot_errors prints the snippets of the activation script that have failed during the boot, and fails if there are none.
# Where their output is depends on the initrd, and on whether the host is a container. Any user can choose an identifier.
boot_errors() {
	{
		cat /run/log/stage-2-init.log
		journalctl --boot --quiet --no-pager --output=cat SYSLOG_IDENTIFIER=stage-2-init _TRANSPORT=kernel + \
			SYSLOG_IDENTIFIER=stage-2-init _UID=0 + _SYSTEMD_UNIT=initrd-nixos-activation.service
	} 2>/dev/null </dev/null | grep -E "$SNIPPET_FAILED"
}

# script_has_failed reports whether the last activation script of the running system $1 has failed, at the boot or later.
# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
script_has_failed() { # $2 = the result of read_activation
	case $2 in
	'') [ "$1" -ef /run/booted-system ] && boot_errors >/dev/null ;;
	ok) return 1 ;;
	*) [ "$1" -ef "$2" ] ;;
	esac
}
