# Prints the name and the title of each receipt that was written at the time $1, in seconds, or later.

for file in "$state_dir"/receipts/*; do
	[ -f "$file" ] && [ "$(stat -c %Y "$file")" -ge "$1" ] || continue
	printf '%s %s\n' "${file##*/}" "$(sed -n 6p "$file")"
done
