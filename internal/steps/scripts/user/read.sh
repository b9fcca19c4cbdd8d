# Prints three lines about the user $1: the line in passwd, the groups, and the hash of the password with what
# user/password.sh wrote. It prints only "-" if the user does not exist.

look() {
	entry_or_report passwd "$1" || return
	printf '%s\n' "$line" # not echo, because the user can change a part of the line
	gid=$(id -g "$1") || unreadable "id failed for $1"
	echo "$(id -gn "$1")|$gid|$(id -Gn "$1")" # these two also fail for a group without a name
	noted=
	[ ! -r "$state_dir/passwords/$1" ] || read -r noted _ <"$state_dir/passwords/$1" || :
	if [ -r /etc/shadow ] && { line=$(entry shadow "$1") || [ $? = 1 ]; }; then
		line=${line#*:}
		echo "h${line%%:*} $noted"
	else echo u
	fi
}
