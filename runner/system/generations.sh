profile=/nix/var/nix/profiles/system
running=$(readlink -f /run/current-system) && [ -n "$running" ] || { echo "no system runs" >&2; exit 1; }
echo "$running"
current=$(readlink "$profile" | sed -n 's/^system-\([0-9]*\)-link$/\1/p')
# shellcheck disable=SC2012 # only plain names match
ls "${profile%/*}" | sed -n 's/^system-\([0-9]*\)-link$/\1/p' | sort -rn | while read -r n; do
	if [ -n "$1" ]; then [ "$n" = "$1" ]; else [ "$n" -le "${current:-$n}" ]; fi || continue
	system=$(readlink -f "$profile-$n-link")
	[ -z "$1" ] && [ "$system" = "$running" ] || { echo "$system"; break; }
done
