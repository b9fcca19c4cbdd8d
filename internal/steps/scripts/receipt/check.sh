# Stops a removal unless the receipt has the revision of the step. A login that cannot write receipts has none, and is
# not stopped.

have=
[ ! -f "$receipt" ] || read -r have _ <"$receipt" || :
if [ -n "$revision" ] && [ "$have" != "$revision" ] && writable "$receipt"; then exit 94; fi
