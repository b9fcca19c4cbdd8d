# Stores keys for an activation that is about to begin, in memory and only for root. records.sh comes before this text.
#
# $1 = the name of the record, $2 = the list of the keys, $3 = the program keys.sh
# stdin = the contents of all keys, one after the other

umask 077
# A deployer that was killed before its activation began has left its keys behind.
for other in "$RECORDS"*/keys; do
	[ -e "${other%/*}/record" ] || [ -z "$(find "$other" -prune -mmin +60 2>/dev/null)" ] || rm -rf "${other%/*}"
done
D=$RECORDS$1
mkdir -p "$D/keys" && cat >"$D/keys/contents" && printf %s "$3" >"$D/keys/keys.sh" &&
	printf %s "$2" >"$D/keys/new" && mv "$D/keys/new" "$D/keys/list" && # a rollback may be waiting for the list
	(umask 022 && mkdir -p /nix/var/nix/gcroots/tf-hosts) && exit
rm -rf "$D"
exit 1
