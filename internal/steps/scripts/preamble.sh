# Makes all hosts print in the same form, defines fail, and sets $state_dir, $lock_dir and $history. It comes before all other scripts.

LC_ALL=C LANGUAGE=C LANG=C TZ=UTC PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/run/wrappers/bin:/run/current-system/sw/bin
export LC_ALL LANGUAGE LANG TZ PATH
unset POSIXLY_CORRECT GREP_OPTIONS CDPATH ENV
umask 077
fail() { printf '%s\n' "$1" >&2; exit 93; }
# Root never uses the receipts of another login, who could forge them.
case $(id -u) in
0) lock_dir=/run history=/nix/var/tf-hosts-history ;; # those of activations, if the host is a NixOS
'') fail "the host has no working id program; install coreutils" ;;
*) state_dir=${HOME:-/nonexistent}/.local/state/tf-hosts history= ;;
esac
# shellcheck disable=SC2034 # for turn.sh
[ -n "$history" ] && [ -e /nix/var/nix/profiles/system ] || lock_dir=$state_dir/running history=$state_dir/history
