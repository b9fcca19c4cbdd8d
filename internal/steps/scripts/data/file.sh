# Prints a line with the facts of the file $1, and one with its content. It prints "-" if nothing is there. $2 is the
# largest size.

look() {
	locate_or_report "$1" f || return
	if [ ! -e "./$base" ]; then echo -
	elif [ ! -f "./$base" ]; then unreadable "$1 is not a regular file"
	else
		(
			open_file || { refused; exit; }
			facts=$(stat -L -c %s/%a/%U/%G /proc/self/fd/8) || exit
			size=${facts%%/*}
			[ "$size" -le "$2" ] || { unreadable "$1 has $size bytes, and max_size is $2"; exit; }
			printf '%s\nf ' "$facts"
			base64 <&8 || { echo; exit 1; }
		) || unreadable "reading $1 failed"
	fi
}
