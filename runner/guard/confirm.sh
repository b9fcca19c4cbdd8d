# Makes the host keep the new system or roll back. The first decision counts, even if the host made it. The script
# prints that decision and, if the host made it, how many seconds ago. records.sh comes before this text.
#
# $1 = the name of the record, $2 = confirmed or expired, $3 = the reason to roll back

D=$RECORDS$1
[ -e "$D/record" ] || { echo "the activation is not running"; exit; }
[ -z "$3" ] || printf '%s\n' "$3" >"$D/why"
if ln -s "$2" "$D/decision" 2>/dev/null; then echo "$2"; else readlink "$D/decision"; fi
notify
{ read -r decided <"$D/decided"; } 2>/dev/null || exit 0
read -r now _ </proc/uptime
echo $((${now%.*} - decided))
