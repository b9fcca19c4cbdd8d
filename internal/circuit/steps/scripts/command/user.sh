# exec_as replaces the shell with the arguments after $2. They run as the user $1, with the environment of that user and none of
# ours. $1 is a name, an ID, or empty for this login. The script $2 runs right before them. It can have secrets, so it never
# becomes an argument of a program. $new_login is command/login.sh.
exec_as() {
	local name start one
	if [ -z "$1" ]; then
		login_environment
		eval "shift 2; $2"
		exec "$@"
	fi
	TF_HOSTS_ACCOUNT=$(entry passwd "$1") || fail "there is no user $1"
	export TF_HOSTS_ACCOUNT TF_HOSTS_LOGIN="$new_login$2"
	shift 2
	for one in $(env | sed -n 's/^\([A-Za-z_][A-Za-z0-9_]*\)=.*/\1/p'); do
		case $one in PATH | TF_HOSTS_ACCOUNT | TF_HOSTS_LOGIN) continue ;; esac
		command unset "$one" 2>/dev/null || : # bash has read-only variables
	done
	name=${TF_HOSTS_ACCOUNT%%:*}
	# shellcheck disable=SC2016 # the inner shell expands it
	start='eval "$TF_HOSTS_LOGIN"; exec "$@"'
	if command -v runuser >/dev/null; then exec runuser -m -u "$name" -- /bin/sh -c "$start" sh "$@"; fi
	exec su -m -s /bin/sh -c "$start" -- "$name" sh "$@"
}
