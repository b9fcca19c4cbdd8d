# Prints 1 if the path $1 exists and no unpacking was interrupted, and otherwise 0. Then it prints the SHA-256 of the
# archive $3, and "=" and that of the archive that was unpacked, as far as they exist. $2 names the backup of the step.

look() {
	if [ -e "$state_dir/backup/$2.partial" ]; then echo 0; else presence "$1"; fi
	archive_sum "$3"
	[ ! -f "$state_dir/backup/$2.sum" ] || echo "=$(cat "$state_dir/backup/$2.sum")"
}
# archive_sum prints the SHA-256 of the archive $1, or an empty line if there is none that the step would unpack.
archive_sum() (
	locate "$1" f || { if [ $? = 1 ]; then echo; else refused; fi; exit; }
	[ -f "./$base" ] || { echo; exit; }
	open_file || { refused; exit; }
	! stranger || { echo; exit; }
	sum=$(sha256sum <&8) || unreadable "reading $1 failed"
	echo "${sum%% *}"
)
