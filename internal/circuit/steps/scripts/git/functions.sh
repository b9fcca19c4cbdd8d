# Defines how git is run for a checkout. The configuration of a repository can make git run programs, so git runs as
# the user who can change the checkout, and never as root on their behalf. $program is git/program.sh, and $limit is
# command/timeout.sh.

# choose sets $user to the user who runs git in the directory that was entered, or to nothing for this login. $1 is not
# empty if git will also read the repositories of submodules.
choose() {
	local found
	user=$other
	if [ -z "$user" ]; then
		why="the host has no find program; install findutils"
		command -v find >/dev/null || return
		[ -d .git ] || return 0
		[ -n "$1" ] && set -- . || set -- ./.git
		found=$(find "$1" -path './.git/objects' -prune -o \( -name .git -o -path './.git/*' \) ! -type l \
			\( ! -user 0 ! -user "$(id -u)" -o -perm -002 -o -perm -020 -user 0 \) -print 2>/dev/null | head -n 1)
		why="another user can change $at/${found#./}, and could make git run programs; give the whole checkout to one user with chown -R, and remove the write permissions of others"
		[ -z "$found" ]
	elif [ -n "$public" ]; then
		why="any user of the host could have created or changed $at; use a directory that only one user can change"
		return 1
	else
		why="$user can change $at, so git has to run as that user; set become = true"
		[ "$(id -u)" = 0 ]
	fi
}
# run runs $program with the arguments after $1 for at most $1 seconds. It sets $said to the output, without the logins
# that the configuration of the host can add to URLs.
run() {
	local code seconds
	seconds=$1
	shift
	said=$(exec_as "$user" '' /bin/sh -c "$limit" sh "$seconds" /bin/sh -c "$program" git "$@" 2>&1 </dev/null) && code=0 || code=$?
	said=$(printf '%s\n' "$said" | tr -d '\r' | sed -e '/^$/d' -e 's|\(https*://\)[^/ ]*@|\1|g' | tail -n 20)
	[ "$code" != 124 ] || said="git did not finish within $seconds seconds"
	why="${said:-git ended with exit code $code}${user:+ (git ran as $user, who can change $at)}"
	return "$code"
}
