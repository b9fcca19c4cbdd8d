# Prints the authorized_keys of the user $1. A file of more than 1 MiB has no keys.

look() {
	line=$(entry passwd "$1") || { echo -; return; }
	content "$(printf '%s\n' "$line" | cut -d: -f6)/.ssh/authorized_keys" '' 1048576
}
