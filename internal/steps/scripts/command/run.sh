# Runs the script $1.

receipt
(
eval "$1"
) >"$tmp/out" 2>"$tmp/err"
captured 'head -c 4096' 'tail -c 4096'
