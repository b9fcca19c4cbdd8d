# What a node remembers about its units, for package units. The scripts of that package and records.sh come before this text.

# read_broken sets broken to the units in the file BROKEN. Deploys have broken them, or have left them running as jobs. Only a deployer
# writes that file, after it has judged the host.
read_broken() { { read -r _ broken <"$BROKEN"; } 2>/dev/null || broken=; }

# mark_unchecked records that the change $1 begins, until a deployer has judged it. $2 are the facts from before it. If an earlier change
# is unchecked too, its facts stay, so that its failures do not become old ones.
mark_unchecked() (
	umask 022
	[ ! -e "$UNCHECKED" ] || set -- "$1"
	printf '%s\n' "change $1" ${2:+"$2"} >>"$UNCHECKED"
)

# look_at_units prints all that package units needs. $1 are units that it must include, $2 is set during a watch, and $3 are the starts
# that the deployer knows.
look_at_units() {
	local key value change='' ended='' starts='' unit
	if [ -e "$UNCHECKED" ]; then
		starts=-
		while read -r key value; do
			case $key in
			change) change=$value ended='' ;;
			ended) ended=$value ;;
			invocations) starts=$value ;;
			*) printf 'before %s %s\n' "$key" "$value" ;;
			esac
		done <"$UNCHECKED"
		echo unchecked "$change" && echo ended "$ended"
	fi
	read_broken
	[ -z "$broken" ] || timeout 10 journalctl --sync >/dev/null 2>&1 </dev/null
	for unit in $broken; do
		value=$(journalctl --quiet --no-pager --lines=1 --output=cat --since="@$(($(stat -c %Y "$BROKEN") + 1))" _PID=1 "UNIT=$unit" \
			"MESSAGE_ID=$UNIT_STARTED" 2>/dev/null </dev/null)
		echo listed "$unit" ${value:+started}
	done
	print_host "$1" "$broken" "$2" "${3:-$starts}"
}

# answer_question takes the arguments of a units.Question. The next look finds a start or a reload that has failed.
# shellcheck disable=SC2086 # one argument for each unit
answer_question() {
	[ -z "$5" ] || systemctl --no-block start -- $5 </dev/null
	[ -z "$6" ] || timeout 30 systemctl reload -- $6 </dev/null
	sample_until "$1" "$2"
	look_at_units "$3" watch "$4"
}
