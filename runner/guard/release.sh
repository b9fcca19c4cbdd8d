# Removes the record of an activation after its result was read, unless another deploy still reads it. Then prints the
# results that nobody has read, and removes those records, too. records.sh and judged.sh come before this text.
#
# $1 = the name of the record, or nothing
# $2 = the name of the deploy that has read it
# $3 = yes: the new system is in the profile, and needs no garbage collector root.
# $4, $5 = the arguments of mark_checked, if the deployer has judged the units

L=/var/log/tf-hosts
# systemd may open the log again for the last process of the unit while the directory is being removed.
remove() {
	for _ in 1 2 3 4 5 6 7 8 9; do
		rm -rf "$COPY" "$D" 2>/dev/null && return
		umount -l "$D" 2>/dev/null || sleep 0.1
	done
	rm -rf "$COPY" "$D"
}
# The log has the output of the units, which is not for everybody. It stays until the next activation.
save_log() {
	[ ! -h "$L" ] || rm -f "$L"
	{ [ -d "$L" ] || mkdir -p "$L"; } && chmod 700 "$L" && cp -f "$D/log" "$L/activation.log"
}
if [ -n "$1" ] && load_record "$1"; then
	# Stop reading first: of two deploys that end together, neither may leave the record to the other.
	[ ! -e "$D/reader.$2" ] || echo -10 >"$D/reader.$2"
	if has_reader "$2"; then
		true >"$D/read"
	else
		if [ -e "$D/log" ] && ! error=$(save_log 2>&1) && [ -e "$D/log" ]; then echo "unsaved $L: ${error##*: }"; fi
		remove
	fi
fi
for other in "$COPIES"*; do
	[ "$other" != "$COPIES$1" ] && load_record "${other#"$COPIES"}" && [ -n "$verdict" ] && ! has_reader "$2" || continue
	[ -e "$D/read" ] || case $verdict in
	superseded*) echo "superseded $who: ${verdict#* }" ;;
	*) echo "left $who: $verdict" ;;
	esac
	remove
done
[ "$3" != yes ] || rm -f /nix/var/nix/gcroots/tf-hosts/new
[ $# -lt 5 ] || mark_checked "$4" "$5" || exit
echo end yes
