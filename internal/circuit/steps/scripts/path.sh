# Defines how every script reads, writes and removes a path on a host.
#
# Root must not be misled by the owner of a directory on the way to a file. Alice can replace her ~/.ssh with a link to
# /root/.ssh at any moment, also between a check and the change that relies on it. So the functions never use a path
# twice: enter makes the directory the working directory, which stays the same directory whatever its name leads to
# later, and open_file and open_new open files that are then used through their descriptors, 8 and 9, alone.
#
# The functions return 0, 1 if something is missing, or 2 if the path is refused, with the reason in $why. Under "set
# -e" call them with ||.

entered= sure=
# sure checks many directories, and those above them, at once. If all of them are real directories
# that only root can change, enter does not check each one.
sure() {
	local facts
	for facts in $(stat -c %f,%u "$@" 2>/dev/null); do
		case $facts in 4?[02468ace][014589cd],0) sure=y ;; *) sure=; return ;; esac
	done
}
# enter changes to the directory $1. $at is then its path without links, and $other whoever can
# change the way to it or the names in it, besides root and this login. $public is set if the way leads through a
# directory where several users can create files, such as /tmp.
enter() {
	local tries
	if [ "$1/" != "$entered" ]; then
		entered=$1/ tries=0 moved=3
		while [ "$moved" = 3 ] && [ "$tries" -lt 5 ]; do
			walk "$1" && moved=0 || moved=$?
			tries=$((tries + 1))
		done
		case $moved in
		1) why="the directory $1 does not exist" ;;
		3) moved=2 why="$at was replaced while it was opened, and $other can change it" ;;
		esac
	fi
	return "$moved"
}
# walk follows a link only where nobody else can have made it.
walk() {
	local left part link hops up
	if [ -n "$sure" ]; then
		at=$1 other= public=
		cd -P "$1/" 2>/dev/null && return
	fi
	at= left=$1/ hops=0
	while [ -n "$left" ]; do
		part=${left%%/*} left=${left#*/}
		case $part in
		'' | .) continue ;;
		..) at=${at%/*}; continue ;;
		esac
		if [ ! -L "$at/$part" ]; then
			at=$at/$part
			continue
		fi
		judge "$at" || return
		[ -z "$other" ] || { why="$at/$part is a symbolic link, and $other can change it"; return 2; }
		hops=$((hops + 1))
		[ "$hops" -le 40 ] || { why="$1 contains too many symbolic links"; return 2; }
		link=$(readlink "$at/$part" && echo x) || return 3
		link=${link%?x}
		case $link in /*) at= ;; esac
		left=$link/$left
	done
	judge "$at" || return
	if ! cd -P "$at/" 2>/dev/null; then
		[ -e "$at/" ] || return 3
		why="$at/ cannot be entered by this login"
		return 2
	fi
	[ -n "$other" ] || return 0
	# The directories from here up to the root must be the ones that were judged.
	up=.
	set --
	for _ in $inodes; do
		set -- "$@" "$up"
		up=$up/..
	done
	# shellcheck disable=SC2046 # one argument for each field
	set -- $(stat -c %d:%i "$@" 2>/dev/null)
	[ "$* " = "$inodes" ] || return 3
}
# judge finds out who can change what the path $1 leads to. It refuses a path that leads
# through the directories of two others, or through one that several users can change; in a sticky
# directory, such as /tmp, only the owner of a directory can replace it.
judge() {
	local up rest owner shared open member IFS
	IFS='/
' # the name of a user can contain spaces
	up=$1 rest=${1#/}/ other= inodes= shared= open= public=
	set --
	while [ -n "$up" ]; do
		set -- "$up" "$@"
		up=${up%/*}
	done
	# shellcheck disable=SC2046 # one argument for each field
	set -- $(stat -c %f/%u/%a/%d:%i/%U/%g / "$@" 2>/dev/null || echo missing)
	[ "$1" != missing ] || { why="the host has no working stat program; install coreutils"; return 2; } # / is there
	while [ $# -gt 0 ]; do
		case $1 in
		4???) ;;
		missing)
			why=$(stat "$up" 2>&1) && return 1 # another step has just created it
			case $why in *'No such file or directory') return 1 ;; esac
			return 2
			;;
		a???) why="$up is a symbolic link, and ${other:-another program} can change it"; return 2 ;;
		*) why="$up is not a directory"; return 2 ;;
		esac
		[ -z "$shared" ] || { why="$up is in $shared, where several users can replace it"; return 2; }
		owner=$5 open=
		[ "$owner" != UNKNOWN ] || owner=$2
		if [ "$2" != 0 ] && foreign "$owner"; then
			[ -z "$other" ] || { why="$up belongs to $owner, and $other can replace it"; return 2; }
			other=$owner
		fi
		if [ $((0$3 & 2)) != 0 ]; then
			open=y
		elif [ $((0$3 & 16)) != 0 ]; then
			case $(ls -ld "$up/" 2>/dev/null) in ??????????+*) open=y ;; esac # by an ACL
			for member in $(members "$6"); do
				foreign "$member" || continue
				if [ -n "$other" ] || [ $((0$3 & 512)) != 0 ]; then open=y; else other=$member; fi
			done
		fi
		[ -z "$open" ] || public=y
		[ -z "$open" ] || [ $((0$3 & 512)) != 0 ] || shared=${up:-/}
		inodes="$4 $inodes" up=$up/${rest%%/*} rest=${rest#*/}
		shift 6
	done
	[ -z "$open" ] || other='other users'
}
# foreign reports whether the user $1 is neither root, nor this login, nor $other.
foreign() {
	[ -n "$me" ] || me=$(id -un 2>/dev/null || id -u)
	case $1 in root | "$me" | "$other") return 1 ;; esac
}
me=
# members prints the users of the group with the number $1.
members() {
	{ getent group && getent passwd || cat /etc/group /etc/passwd; } 2>/dev/null | awk -F: -v id="$1" '
		NF == 4 && $3 == id { gsub(",", "\n", $4); print $4 }
		NF == 7 && $4 == id { print $1 }'
}
# locate changes to the directory of the path $1; $base is then the name in it. With $2 a link at
# the path is followed, but not if somebody else can change it.
locate() {
	local link hops
	enter "${1%/*}" || return
	base=${1##*/} hops=0
	while [ -n "$2" ] && [ -L "./$base" ]; do
		[ -z "$other" ] || { why="$at/$base is a symbolic link, and $other can change it"; return 2; }
		hops=$((hops + 1))
		[ "$hops" -le 40 ] || { why="$1 contains too many symbolic links"; return 2; }
		link=$(readlink "./$base" && echo x) || { why="the link $at/$base is gone"; return 1; }
		link=${link%?x}
		case $link in /*) ;; *) link=$at/$link ;; esac
		link=${link%/}
		sure=
		enter "${link%/*}" || return
		base=${link##*/}
	done
}
# locate_or_fail ends the script if the path is refused. It returns 1 if the directory does not exist.
locate_or_fail() {
	locate "$1" "$2" && return
	[ $? = 1 ] || fail "$why"
	return 1
}
# locate_or_create also creates missing directories, with the mode $3, by default 755.
locate_or_create() {
	locate_or_fail "$1" "$2" && return
	makedir "${1%/*}" "${3:-755}"
	locate "$1" "$2" || fail "$why"
}
# locate_or_report is for scripts that read. It prints "-" if the directory is missing, or "r" and why the path is refused,
# and then returns 1.
locate_or_report() {
	locate "$1" "$2" && return
	if [ $? = 1 ]; then echo -; else refused; fi
	return 1
}
# exists reports whether anything is at the path $1, even a link that leads nowhere.
exists() { [ -e "$1" ] || [ -L "$1" ]; }
# missing reports whether it is certain that nothing is at the absolute path $1. In a directory that the login cannot
# search, a path neither exists nor is missing.
missing() {
	! exists "$1" || return 1
	case $1 in */*) set -- "${1%/*}" ;; *) return 0 ;; esac
	if [ -d "$1/" ]; then [ -x "$1/" ]; else exists "$1" || missing "$1"; fi
}
# presence prints 1 if anything is at the absolute path $1, and 0 if nothing is.
presence() {
	if exists "$1"; then echo 1
	elif missing "$1"; then echo 0
	else unreadable "$1 cannot be reached by this login"
	fi
}
# content prints one line: "f" and the text of the file $1 in base64, or "-" if nothing is there. Anything else is
# unreadable: a link, a directory, or a file of more than $3 bytes, by default 4 MiB. With $2, a link is followed.
content() {
	locate_or_report "$1" "$2" || return 0
	if ! exists "./$base"; then echo -
	elif [ -L "./$base" ]; then unreadable "$at/$base is a symbolic link"
	elif [ -d "./$base" ]; then unreadable "$at/$base is a directory"
	elif [ ! -f "./$base" ]; then unreadable "$at/$base is not a regular file"
	elif [ -z "$other" ]; then encoded "$3"
	else (encoded "$3") || unreadable "$at/$base does not open" # open_file can end the shell here
	fi
}
# encoded prints the line of content for the regular file ./$base.
encoded() {
	local size text
	if ! open_file; then refused
	elif ! size=$(stat -L -c %s /proc/self/fd/8); then unreadable "stat failed for $at/$base"
	elif [ "$size" -gt "${1:-4194304}" ]; then unreadable "$at/$base is a file of more than $((${1:-4194304} / 1048576)) MiB"
	elif text=$(base64 <&8) && text=$(printf %s "$text" | tr -d '\n'); then printf 'f %s\n' "$text"
	else unreadable "reading $at/$base failed"
	fi
}
# makedir creates the directory $1, and those above it that are missing, with the mode $2. A new
# directory below one of another user belongs to that user.
makedir() {
	local is_new
	enter "$1" && return || [ $? = 1 ] || fail "$why"
	makedir "${1%/*}" "$2"
	is_new=y
	if ! new_directory "./${1##*/}" "$2" 2>/dev/null; then # another step may have just created it
		[ -d "./${1##*/}" ] && is_new= || new_directory "./${1##*/}" "$2" || blocked "creating the directory $1 failed"
	fi
	entered=
	enter "$1" || fail "$why"
	[ -z "$is_new" ] || [ ! -O . ] || [ -n "$(ls -A)" ] || chmod "$2" . # a umask has no special bits, and a default ACL ignores it
	handover
}
# new_directory creates the directory $1 with the permissions $2. With -m, the mkdir of BusyBox would change the mode of whatever has
# that name a moment later, such as a link to /etc/shadow.
new_directory() { (umask "$(printf %o $((0777 & ~0$2)))" && mkdir "$1"); }
# handover gives the new directory that was entered to the one other user who can change its name. If
# that user has put another directory of root there, it stays root's unless it is empty.
handover() {
	case $other in '' | 'other users') return ;; esac
	[ "$me" = root ] && [ -O . ] && [ -z "$(ls -A)" ] || return 0
	chown "$other:$(id -g "$other")" . 2>/dev/null || :
}
# inside changes to the directory ./$base, but not through a link of that name.
inside() {
	local up
	up=$(stat -c %d:%i .)
	entered= why="$at/$base cannot be entered by this login, or is gone"
	cd -P "./$base" 2>/dev/null || return 2
	# shellcheck disable=SC2046 # one argument for each field
	set -- $(stat -c %d:%i .. . "../$base" 2>/dev/null)
	why="$at/$base is a symbolic link"
	[ "$1" = "$up" ] && [ "$2" = "$3" ]
}
# open_file opens the regular file ./$base for reading, as descriptor 8. If somebody else can change the
# name, open_file also checks that the name still leads to the opened file, and that the file is not a
# hard link to a file of another user. If a FIFO is there instead of the file, open_file gives up after a while.
open_file() {
	local self watch
	if [ -z "$other" ]; then
		{ command exec 8<"./$base"; } 2>/dev/null && return
		why="$at/$base cannot be read by this login"
		return 2
	fi
	read -r self _ </proc/self/stat
	trap : USR1
	(
		trap 'kill $!; exit' TERM
		sleep 10 &
		wait
		kill -USR1 "$self" # bash opens again after that
		sleep 1 &
		wait
		kill "$self"
	) </dev/null >/dev/null 2>&1 &
	watch=$!
	why="$at/$base cannot be read by this login, or is gone"
	{ command exec 8<"./$base"; } 2>/dev/null || { kill "$watch"; return 2; }
	kill "$watch"
	# shellcheck disable=SC2046 # one argument for each field
	set -- $(stat -L -c '%d:%i' /proc/self/fd/8) $(stat -c '%d:%i %f %h %U' "./$base" 2>/dev/null) # count the links while this name is one
	why="$at/$base is a symbolic link, and $other can change it"
	[ "$1" = "$2" ] || return 2
	why="$at/$base is not a regular file any more, and $other can change it"
	case $3 in 8???) ;; *) return 2 ;; esac
	[ "$4" -gt 1 ] || return 0
	shift 4
	why="$at/$base is a hard link to a file of $*, and $other can change it"
	[ "$*" = "$other" ]
}
# stranger reports whether any user of the host could have created the opened file, because it is below a directory such as
# /tmp. Once the original file is gone, anybody can put another one there.
stranger() {
	[ -n "$public" ] && [ -n "$other" ] || return 1
	case $other in 'other users') ;; *) return 0 ;; esac # a directory that this user made there
	# shellcheck disable=SC2046 # one argument for each field
	set -- $(stat -L -c '%a %U' /proc/self/fd/8)
	[ $((0$1 & 18)) != 0 ] || { shift; foreign "$*"; }
}
# open_old sets $old to the file that is at ./$base, opened, and to nothing if there is none or
# only a link, which is replaced.
open_old() {
	old=
	[ ! -L "./$base" ] && [ -e "./$base" ] || return 0
	[ -f "./$base" ] || fail "$at/$base is not a regular file"
	open_file || fail "$why"
	old=/proc/self/fd/8
}
# unreadable prints the reason $1 why a step cannot be read. All other output for that step is then ignored.
unreadable() { echo "r $1"; }
# refused is unreadable for a path that one of these functions has refused.
refused() { unreadable "$why"; }
# open_new makes the empty file $new beside ./$base, open for writing as descriptor 9, which only
# this login can read. A script that has two at once gives one of them the name $1.
open_new() {
	tmp=.tf-hosts.${word:?}$1
	trap 'rm -f "./$tmp"' EXIT
	trap 'exit 129' HUP
	trap 'exit 130' INT
	trap 'exit 143' TERM
	set -C
	{ command exec 9>"./$tmp"; } 2>/dev/null || blocked "creating a file in $at/ failed"
	set +C
	new=/proc/self/fd/9
}
# inherit gives the new file the owner and the attributes of the old one. It stays closed to
# others until it is complete, so that readers of the old file cannot see the content early.
inherit() {
	if [ -n "$old" ] && ! cp --attributes-only --preserve=mode,ownership,xattr "$old" "$new" 2>/dev/null; then
		chown "$(stat -L -c %u:%g "$old")" "$new"
	fi
	chmod 600 "$new"
}
# attributes sets $owner, $group and $mode of the file $1, as far as they are not empty.
attributes() {
	# Name both: BusyBox would take the other one from the link in /proc, and not from the file.
	[ -z "$owner$group" ] || chown "${owner:-$(stat -L -c %u "$1")}:${group:-$(stat -L -c %g "$1")}" "$1" || blocked "changing the owner or the group failed"
	[ -z "$mode" ] || chmod "$mode" "$1" || blocked "changing the mode failed"
}
# relabel gives the new file $1 the SELinux label of the path $2.
relabel() {
	local label
	if [ -e /sys/fs/selinux/enforce ] && label=$(matchpathcon -n "$2" 2>/dev/null); then
		chcon "$label" "$1"
	fi
}
# replace puts the file that open_new made in the place of ./$base.
replace() {
	sync /proc/self/fd/9 2>/dev/null || sync
	ours "$tmp"
	rename
	ours "$base"
	sync . 2>/dev/null || :
}
# rename gives ./$tmp the name ./$base.
rename() {
	# The mv of BusyBox does not replace a link that leads to a directory or in a circle. Others do, atomically.
	if [ -L "./$base" ] && [ ! -f "./$base" ]; then
		case $(mv --version 2>/dev/null) in *coreutils*) ;; *) rm -f "./$base" ;; esac
	fi
	mv -fT "./$tmp" "./$base" || blocked "replacing $at/$base failed"
	trap - EXIT
}
# put writes the text $2 and a line break to the file $1, which everybody can read. With $3, an existing file keeps its mode.
put() {
	locate_or_create "$1"
	open_old
	open_new
	printf '%s\n' "$2" >&9
	if [ -n "${3-}" ] && [ -n "$old" ]; then chmod "$(stat -L -c %a "$old")" "$new"; else chmod 644 "$new"; fi
	replace
}
# relink replaces ./$base with a symbolic link to $1.
relink() {
	tmp=.tf-hosts.${word:?}
	trap 'rm -f "./$tmp"' EXIT
	ln -s -- "$1" "./$tmp" || blocked "creating a link in $at/ failed"
	receipt
	rename
}
# drop removes the file $1, if there is one.
drop() { ! locate_or_fail "$1" || rm -f "./$base" || blocked "removing the file failed"; }
# ours fails if $1 is not the name of the file that open_new made.
ours() {
	[ -z "$other" ] || { [ ! -L "./$1" ] && [ "./$1" -ef /proc/self/fd/9 ]; } || fail "$at/$1 was replaced while it was written, and $other can change it"
}
# blocked ends the script with the error $1, and explains it if a file attribute or a bind mount is the reason.
blocked() {
	local on
	for on in "$at/$base" "$at/"; do
		case $(lsattr -d "$on" 2>/dev/null | cut -d' ' -f1) in
		*i*) fail "$1: $on is immutable (lsattr); remove the attribute with chattr -i" ;;
		*a*) fail "$1: $on is append-only (lsattr); remove the attribute with chattr -a" ;;
		esac
	done
	if grep -qF " $at/$base " /proc/self/mountinfo; then
		fail "$1: $at/$base is a bind mount; a file step with replace_in_place = true writes into it"
	fi
	fail "$1"
}
