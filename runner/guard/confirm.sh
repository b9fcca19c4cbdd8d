# Makes the host keep the new system or roll back. The first decision counts, even if the host made it. The script
# prints that decision and, if the host made it, how many seconds ago. records.sh comes before this text.
#
# $1 = the name of the record, $2 = confirmed or expired, $3 = the reason to roll back. Then follow the programs without
# which no later run could deploy or roll back. If the host lacks one, it rolls back.

D=$RECORDS$1
[ -e "$D/record" ] || { echo gone; exit; }
decision=$2 why=$3
shift 3
for program; do
	command -v "$program" >/dev/null ||
		decision=expired why="the new system has no $program on its PATH, so tf-hosts could not deploy or roll back again"
done
[ -z "$why" ] || printf '%s\n' "$why" >"$D/why"
if ln -s "$decision" "$D/decision" 2>/dev/null; then echo "$decision"; else readlink "$D/decision"; fi
notify
{ read -r decided <"$D/decided"; } 2>/dev/null || exit 0
read -r now _ </proc/uptime
echo $((${now%.*} - decided))
