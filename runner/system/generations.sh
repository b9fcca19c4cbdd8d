profile=/nix/var/nix/profiles/system
find_system /run/current-system && running=$base || { echo "no system runs" >&2; exit 1; }
echo "$running"
current=$(readlink "$profile" | sed -n 's/^system-\([0-9]*\)-link$/\1/p')
# shellcheck disable=SC2012 # only plain names match
ls "${profile%/*}" | sed -n 's/^system-\([0-9]*\)-link$/\1/p' | sort -rn | while read -r n; do
	if [ -n "$1" ]; then [ "$n" = "$1" ]; else [ "$n" -le "${current:-$n}" ]; fi || continue
	unwrap "$profile-$n-link" || continue
	[ -z "$1" ] && [ "$base" = "$running" ] || { echo "$base"; break; }
done
