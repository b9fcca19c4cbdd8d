# Prints a line for each receipt: the Key of the step that wrote it, and its first line. Both are empty without a
# receipt.

for key; do
	line= by=
	[ -z "$key" ] || [ ! -f "$state_dir/receipts/$key" ] || { read -r line && read -r _ && read -r by; } <"$state_dir/receipts/$key" || :
	printf '%s\n' "$by $line"
done
