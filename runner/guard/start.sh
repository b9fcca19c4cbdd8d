# Starts an activation. It can be run again if its output was lost. records.sh and launch.sh come before this text.
#
# $1 = the name of the record, then the lines that it begins with
# stdin = the program activate.sh

name=$1
shift
# Records of activations that never began have nothing to report.
for other in "$COPIES"*; do
	load_record "${other#"$COPIES"}" && [ -z "$phase$verdict" ] && [ -n "$(find "$COPY" -mmin +60)" ] && rm -rf "$COPY" "$D"
done
load_record "$name"
[ -e "$D/used" ] || [ -n "$phase$verdict" ] && exit 0
# An activation that could not be started must not start later, and must not stay on a full disk.
fail() {
	claim_record || [ ! -s "$D/used" ] || exit 0
	rm -rf "$COPY" "$D"
	exit 1
}
(umask 077 && printf '%s\n' "$@" >>"$COPY") || { echo "cannot write $COPY" >&2; fail; }
install_program && printf '%s\n' "$@" >>"$D/record" && load_record "$name" && launch "$name" run || fail
