# Prints a line for each receipt: the revision, the Key of the step that wrote it, and its scopes. All are empty without a
# receipt. The last line has the ID of the machine, if it has one.

for key; do
	if load_receipt "$state_dir/receipts/${key:-none}"; then printf '%s\n' "$has_revision $has_author $has_scopes"
	else unreadable "the receipt $state_dir/receipts/$key cannot be read by this login"
	fi
done
machine=
[ ! -r /etc/machine-id ] || read -r machine </etc/machine-id
printf '\nmachine %s' "$machine"
