# Prints three lines about the user $1: the line in passwd, the groups, and the hash of the password with what
# user/password.sh wrote. It prints only "-" if the user does not exist.

look() {
	entry_or_report passwd "$1" || return
	printf '%s\n' "$line"
	gid=$(id -g "$1") || unreadable "id failed for $1"
	names= # id -Gn separates them with spaces, which a name can contain
	ids=$(id -G "$1")
	for one in $ids; do
		name=$(getent group "$one" 2>/dev/null || grep "^[^:]*:[^:]*:$one:" /etc/group) || name=$one
		names=$names:${name%%:*}
	done
	printf '%s\n' "$(id -gn "$1")|$gid|${names#:}|$ids" # id also fails for a group without a name
	noted=
	[ ! -r "$state_dir/passwords/$1" ] || read -r noted _ <"$state_dir/passwords/$1" || :
	if [ -r /etc/shadow ] && { line=$(entry shadow "$1") || [ $? = 1 ]; }; then
		line=${line#*:}
		echo "h${line%%:*} $noted"
	else echo u
	fi
}
