# Makes all hosts print in the same form, defines fail, and sets $state_dir, $lock_dir and $history. It comes before all other scripts.

login_path=$PATH
login_lc_all=${LC_ALL+LC_ALL=$LC_ALL}
login_language=${LANGUAGE+LANGUAGE=$LANGUAGE}
login_lang=${LANG+LANG=$LANG}
login_tz=${TZ+TZ=$TZ}
# login_environment takes back the settings below, for a command of the user. Call it in a subshell.
login_environment() {
	unset LC_ALL LANGUAGE LANG TZ
	export PATH="$login_path" ${login_lc_all:+"$login_lc_all"} ${login_language:+"$login_language"} ${login_lang:+"$login_lang"} ${login_tz:+"$login_tz"}
	complete_environment "$login_id"
}
LC_ALL=C LANGUAGE=C LANG=C TZ=UTC PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/run/wrappers/bin:/run/current-system/sw/bin
export LC_ALL LANGUAGE LANG TZ PATH
unset POSIXLY_CORRECT GREP_OPTIONS CDPATH ENV
umask 077
fail() { printf '%s\n' "$1" >&2; exit 93; }
login_id=$(id -u)
# Root never uses the receipts of another login, who could forge them.
case $login_id in
0) lock_dir=/run history=/nix/var/tf-hosts-history ;; # those of activations, if the host is a NixOS
'') fail "the host has no working id program; install coreutils" ;;
*) state_dir=${HOME:-/nonexistent}/.local/state/tf-hosts history= ;;
esac
# shellcheck disable=SC2034 # for turn.sh
[ -n "$history" ] && [ -e /nix/var/nix/profiles/system ] || lock_dir=$state_dir/running history=$state_dir/history
