# Runs the script $1, unless another run has met the conditions $2 to $4 since they were read.

[ -z "$2$3$4" ] || [ "$(look "$2" "$3" "$4")" != 1 ] || { echo met; exit; }
receipt
(
# The command keeps the lock even if the shells above it are killed.
share_lock || exit 93
eval "$1"
) >"$tmp/out" 2>"$tmp/err"
captured 'head -c 4096' 'tail -c 4096'
