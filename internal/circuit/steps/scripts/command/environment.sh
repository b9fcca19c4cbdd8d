# complete_environment adds what a login of the user ID $1 has, and a shell from sudo, runuser or cron can lack.
complete_environment() {
	local one
	umask 022
	unset OLDPWD
	for one in /usr/local/sbin /usr/local/bin /usr/sbin /usr/bin /sbin /bin /run/wrappers/bin /run/current-system/sw/bin; do
		case $1:$one in [!0]*/sbin) continue ;; esac
		case :$PATH: in *:$one:*) continue ;; esac
		[ ! -d "$one" ] || PATH=${PATH:+$PATH:}$one
	done
	[ -z "${XDG_RUNTIME_DIR-}" ] && [ -d "/run/user/$1" ] || return 0
	export XDG_RUNTIME_DIR="/run/user/$1"
	[ ! -S "$XDG_RUNTIME_DIR/bus" ] || export DBUS_SESSION_BUS_ADDRESS="unix:path=$XDG_RUNTIME_DIR/bus"
}
