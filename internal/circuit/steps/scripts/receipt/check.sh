# Stops a removal unless the receipt has the scope, the on_remove and the revision of the step.

load_receipt "$receipt" || fail "the receipt $receipt cannot be read by this login"
[ "${has_scopes%% *}" = "${scopes%% *}" ] && [ "$has_removal" = "$removal" ] || leave "the host has no receipt for this removal"
[ "$has_revision" = "$revision" ] || exit 94
