# The command is the user's, so the PATH of the login comes first.
export PATH="$PATH:/run/current-system/sw/bin:/nix/var/nix/profiles/default/bin:/usr/sbin:/usr/bin:/sbin:/bin"
limit=$1
shift
# The new system may have filled /tmp, or made it read-only.
output=$(mktemp /run/tf-hosts-check.XXXXXX 2>/dev/null || mktemp) || exit
trap 'rm -f "$output"' EXIT
timeout -k 2 "$limit" "$@" >"$output" 2>&1 </dev/null
code=$?
tail -c 4000 "$output"
exit "$code"
