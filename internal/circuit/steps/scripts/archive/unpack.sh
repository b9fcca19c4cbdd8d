# Unpacks the archive $1 into the directory $2. If that fails, it removes the path $3, unless it existed before: the
# next run would take the archive for unpacked. If the host loses power, or the path existed before, $backup.partial is
# left, and the next run unpacks the archive again. In a directory of another user, that user unpacks, because root
# would follow links that the user creates in the meantime. Directories of others that are deeper inside are refused.
# The files belong to the user who unpacks them, and not to a user who happens to have the ID in the archive. umask
# limits their modes. Directories that exist, and links to directories, stay as they are.

set -e
creates=$3 had= done= gnu= setuid= special=
locate_or_fail "$1" f && [ -f "./$base" ] || fail "the archive $1 does not exist, or is not a regular file"
open_file || fail "$why"
! stranger || fail "any user of the host could have created the archive $1, because everybody can write to its directory; use a directory that only root can change"
file=/proc/self/fd/8 facts=:
case $1 in
*.[Zz][Ii][Pp])
	command -v unzip >/dev/null || fail "unzip is not installed on the host; install it in an earlier step"
	list="unzip -l $file | sed -n 's/^ *[0-9]*  *[0-9-]* [0-9:]*   //p'"
	# Info-ZIP drops control characters and versions from names, and can take a backslash for a slash.
	list="$list | sed 'p; s/\\^.//g; s/;[0-9]*\$//; s|\\\\|/|g; s|\\.\\./||g' | uniq"
	unpack="unzip -oq $file"
	;;
*) # the tar of BusyBox does not recognize every compression
	case $(od -An -tx1 -N3 "$file" | tr -d ' \n') in 1f8b*) how=z ;; 425a68) how=j ;; fd377a) how=J ;; *) how= ;; esac
	unpack="tar -xo${how}f $file --no-same-permissions" list="tar -t${how}f $file"
	list="TAR_OPTIONS=--quoting-style=literal $list" # otherwise GNU tar prints "\303\244" for "ä"
	facts="TAR_OPTIONS='--quoting-style=literal --numeric-owner' tar -tv${how}f $file"
	case $(tar --version 2>/dev/null) in *GNU*) gnu=y unpack="$unpack --no-overwrite-dir --keep-directory-symlink" ;; esac
	;;
esac
as() {
	case $other in
	'') /bin/sh -c "$1" ;;
	'other users') fail "several users can change $at/, so root does not unpack files there" ;;
	*) if command -v runuser >/dev/null; then runuser -u "$other" -- /bin/sh -c "$1"; else su -m -s /bin/sh -c "$1" "$other"; fi ;;
	esac
}
# paths prints what is in a zip file, except for directories that exist.
paths() {
	as "$list" | while IFS= read -r name; do
		case /$name/ in */../*) continue ;; esac
		[ -d "./$name" ] || printf './%s\n' "$name"
	done
}
# within fails if somebody else can change a directory in $1 that root would unpack into.
within() {
	local IFS dir
	IFS='
'
	set -f
	# shellcheck disable=SC2046 # one argument for each line
	set -- "$1" $(as "$list" | awk -F/ '{ for (i = 1; i < NF; i++) { p = i > 1 ? p "/" $i : $i; if (p != "" && !(p in seen)) { seen[p]; print p } } }')
	set +f
	dir=$1
	shift
	[ $# -gt 0 ] || return 0
	sure "$@"
	if [ -z "$sure" ]; then
		unset IFS
		for part; do
			enter "$dir/$part" && code=0 || code=$?
			[ "$code" != 2 ] || fail "$why"
			[ "$code" = 1 ] || [ -z "$other" ] || fail "$other can change $dir/$part, so root does not unpack into it; remove it first, or unpack into another directory"
		done
	fi
	sure=
	enter "$dir" || fail "$why"
}
# outward prints the links below $at that lead to a directory outside of it.
outward() {
	# shellcheck disable=SC2016 # the inner shell expands them
	find . -type l -exec /bin/sh -c '
		top=$1
		shift
		for link; do
			to=$(cd -P "$link" 2>/dev/null && pwd -P) || continue
			case $to/ in "$top"/*) ;; *) printf "%s\n" "$link" ;; esac
		done
	' sh "$at" {} +
}
# check_foreign refuses the archive $1 of $owner if root would give setuid programs in it to root, or write elsewhere.
check_foreign() {
	case $unpack in unzip*)
		! unzip --help 2>&1 | grep -q BusyBox || fail "the archive $1 belongs to $owner, and the unzip of BusyBox would give setuid programs in it to root; install unzip in an earlier step, or give the archive to root first"
	esac
	link=$(outward | head -n 1) # an earlier archive of this user may have contained it
	[ -z "$link" ] || fail "the archive $1 of $owner could write to other directories through the link $at/${link#./}; remove the link, or give the archive to root first"
}
# restore_setuid sets the bits that GNU tar drops when it obeys umask. So no such program is ever writable by others.
restore_setuid() {
	/bin/sh -c "$facts" | sed -nE 's/^(-[^ ]+)( +[^ ]+){4} /\1 /p' | while IFS= read -r line; do
		name=./${line#* }
		[ ! -L "$name" ] || continue
		case $line in ???[sS]*) chmod u+s "$name" ;; esac
		case $line in ??????[sS]*) chmod g+s "$name" ;; esac
	done
}
# special_bits prints the setgid and sticky bits of the directories in the archive that exist. GNU tar clears these bits
# in spite of --no-overwrite-dir.
special_bits() {
	as "$list" | while IFS= read -r name; do
		[ -d "./$name" ] || continue
		[ ! -g "./$name" ] || printf 'g+s ./%s\n' "$name"
		[ ! -k "./$name" ] || printf '+t ./%s\n' "$name"
	done
}
undo() {
	[ -z "$done" ] && [ -z "$had" ] && locate "$creates" || return 0
	export base
	# shellcheck disable=SC2016 # the inner shell expands it
	as 'rm -rf "./$base"' || :
}
! exists "$creates" || had=y
if keeps; then
	: >"$backup.partial"
	sync "$backup.partial" "${backup%/*}" 2>/dev/null || sync
fi
makedir "$2" 755
if [ -z "$other" ]; then
	owner=$(stat -L -c %U "$file")
	if foreign "$owner"; then
		check_foreign "$1"
		open_new # a copy, which the owner cannot change after the checks
		cat <&8 >&9
		exec 8<"$new"
		rm -f "./$tmp"
	fi
	if /bin/sh -c "$facts" | grep -qE '^([bc]|[^d]..[sS]|[^d].....[sS])'; then
		! foreign "$owner" ||
			fail "the archive $1 of $owner contains device files or setuid programs, which would then belong to root; if you trust them, give the archive to root first"
		setuid=$gnu
	fi
	within "$2"
fi
trap undo EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
sum=$(sha256sum <"$file")
open=
case $unpack in unzip*) open=$(paths) ;; esac
[ -z "$gnu" ] || special=$(special_bits)
as "umask 022; $unpack" && code=0 || code=$?
# shellcheck disable=SC2016 # the inner shell expands them
[ -z "$special" ] || printf '%s\n' "$special" | as 'while IFS= read -r line; do
	name=${line#* }
	[ -L "${name%/}" ] || [ ! -O "$name" ] || chmod "${line%% *}" "$name" || exit
done' || fail "restoring the modes of the directories in $2 failed"
[ -z "$open" ] || printf '%s\n' "$open" | as "$close" || : # unzip ignores umask, and that of BusyBox does so for directories
[ "$code" = 0 ] || fail "unpacking $1 failed"
[ -z "$setuid" ] || restore_setuid
exists "$creates" || fail "$1 was unpacked into $2, but that did not create $creates"
done=y
if [ -e "$backup.partial" ]; then
	echo "${sum%% *}" >"$backup.sum"
	sync -f . 2>/dev/null || sync
	rm -f "$backup.partial"
fi
receipt
