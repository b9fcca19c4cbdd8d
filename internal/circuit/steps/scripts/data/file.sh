# Prints a line with the facts of the file $1, its content, and a line break. It prints "-" if nothing is there. $2 is
# the largest size.

look() {
	locate_or_report "$1" f || return
	if [ ! -e "./$base" ]; then echo -
	elif [ ! -f "./$base" ]; then echo "r $1 is not a regular file"
	else
		(
			path=$1 limit=$2
			open_file || { refused; exit; }
			facts=$(stat -L -c %s/%a/%U/%G /proc/self/fd/8)
			size=${facts%%/*}
			if [ "$size" -gt "$limit" ]; then echo "r $path has $size bytes, and max_size is $limit"
			else
				printf '=%s\n' "$facts"
				cat <&8 || exit
				echo
			fi
		) || exit
	fi
}
