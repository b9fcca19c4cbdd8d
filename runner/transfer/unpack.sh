# Reads frames on stdin, and passes the stream that they contain to Nix. A frame is a line "KIND SIZE", and SIZE bytes. First come:
#
#   probe                     nothing; the deployer measures the link with it
#   whole                     the whole stream, which Nix reads by itself
#   parts                     no bytes; the other frames follow:
#
#   raw, gzip, zstd           the next part of the stream
#   base                      a request for "nix-store --serve", whose answer becomes the base of the next deltas
#   delta SIZE FROM LENGTH    the next part of the stream, as a delta against LENGTH bytes of the base
#   end
#
# It prints "ok" when it is ready and after each frame, and "unusable" for a base that does not fit its delta.
#
# $1 = import or repair
# $2 = the name of the copy, which is the same when it continues over a new connection
# Then follow the paths to repair.

take() { dd bs=256k count="$1" iflag=count_bytes,fullblock status=none; }

# Open files without a name leave nothing behind, however the script ends. 5 is the base, 6 a part of it, and 7 the result.
open_files() {
	[ -z "$has_files" ] || return 0
	has_files=yes file=/nix/var/tf-hosts-delta.$$
	umask 077
	command exec 5<>"$file.5" 6<>"$file.6" 7<>"$file.7" && rm -f "$file".*
}

# zstd checks its result only at the end. So Nix, which would also take damaged references, gets nothing before that.
patch() {
	dd if=/dev/fd/5 of=/dev/fd/6 bs=256k skip="$2" count="$3" iflag=skip_bytes,count_bytes status=none &&
		take "$1" | zstd -dq --long=27 --patch-from=/dev/fd/6 >/dev/fd/7
}

unusable() {
	echo unusable >&3
	exit 1
}

unpack() {
	has_files=
	while echo ok >&3 && read -r kind size from length; do
		case $kind in
		raw) take "$size" ;;
		gzip) take "$size" | gzip -d ;;
		zstd) take "$size" | zstd -dq ;;
		base) { open_files && take "$size" | nix-store --serve >/dev/fd/5; } || unusable ;;
		delta)
			patch "$size" "$from" "$length" || unusable
			cat /dev/fd/7
			;;
		end) echo ok >&3 && return ;;
		*) false ;;
		esac || return
	done
}

# import records the process of Nix for stale.sh. The copy also works if that cannot be written. If the connection of this copy was lost,
# its last Nix still holds the lock of a path.
import() {
	copies=/run/tf-hosts/copy
	[ -d "$copies" ] || (umask 077 && mkdir -p "$copies")
	for file in "$copies"/*; do
		if ! { read -r owner <"$file" && read -r program <"/proc/${file##*/}/comm"; } 2>/dev/null; then
			[ ! -e "$file" ] || [ -d "/proc/${file##*/}" ] || rm -f "$file"
		elif [ "$owner $program" = "$1 nix-store" ]; then
			kill -9 "${file##*/}"
		fi
	done
	# shellcheck disable=SC2016 # for the inner shell
	exec sh -c 'echo "$1" >"$0/$$"; exec nix-store --serve --write >/dev/null' "$copies" "$1"
}

# Nix does not import a path that it counts as valid, and cannot delete one that is in use. It only repairs a path from a cache.
repair() {
	shift
	for cache in /nix/var/tf-hosts-repair.*; do [ -d "/proc/${cache##*.}" ] || rm -rf "$cache"; done
	cache=/nix/var/tf-hosts-repair.$$
	mkdir -p "$cache" && chmod 700 "$cache" && tar -xf - -C "$cache" &&
		nix-store --repair-path --option substitute true --option substituters "file://$cache?trusted=true" "$@" >&2
	code=$?
	rm -rf "$cache"
	return "$code"
}

receive() (
	receiver=$1
	shift
	case $receiver in
	import) import "$@" ;;
	repair) repair "$@" ;;
	esac 3>&-
)

exec 3>&1
while echo ok && read -r kind size && [ "$kind" = probe ]; do take "$size" >/dev/null; done
case $kind in
whole) receive "$@" && echo ok ;;
parts) unpack | receive "$@" ;;
*) false ;;
esac
