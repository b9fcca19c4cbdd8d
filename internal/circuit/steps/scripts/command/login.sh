# Sets the variables that sshd and PAM would set for the user whose line of passwd is $TF_HOSTS_ACCOUNT. It runs as that user.
# "su -l" would also run their profile, which can print, read the input, or need another shell.

account=$TF_HOSTS_ACCOUNT
unset TF_HOSTS_ACCOUNT TF_HOSTS_LOGIN
export USER="${account%%:*}" LOGNAME="${account%%:*}" SHELL="${account##*:}" PATH=
account=${account%:*}
export HOME="${account##*:}" SHELL="${SHELL:-/bin/sh}"
for file in /etc/environment /etc/locale.conf /etc/default/locale; do
	[ -r "$file" ] || continue
	while read -r line || [ -n "$line" ]; do # pam_env expands nothing in these files
		line=${line#export }
		case ${line%%=*} in "$line" | '' | [0-9]* | *[!A-Za-z0-9_]*) continue ;; esac
		value=${line#*=}
		case $value in [\"\']*)
			value=${value#?}
			value=${value%[\"\']*}
			;;
		esac
		export "${line%%=*}=$value"
	done <"$file"
done
# shellcheck disable=SC1091 # each shell of NixOS reads it
[ ! -r /etc/set-environment ] || . /etc/set-environment </dev/null >/dev/null
account=${account#*:*:}
complete_environment "${account%%:*}"
