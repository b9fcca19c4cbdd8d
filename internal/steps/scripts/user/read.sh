# Prints three lines about the user $1: the line in passwd, the groups, and the hash of the password with what
# user/password.sh wrote. It prints only "-" if the user does not exist.

look() {
	line=$(entry passwd "$1") || { echo -; return; }
	printf '%s\n' "$line" # not echo, because the user can change a part of the line
	echo "$(id -gn "$1")|$(id -g "$1")|$(id -Gn "$1")"
	noted=
	[ ! -r "$state_dir/passwords/$1" ] || read -r noted _ <"$state_dir/passwords/$1" || :
	if [ -r /etc/shadow ]; then echo "h$(entry shadow "$1" | cut -d: -f2) $noted"; else echo u; fi
}
