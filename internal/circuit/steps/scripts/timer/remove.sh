# Removes the timer $1 and the files after it.

ctl --quiet disable --now -- "$unit" 2>/dev/null || :
shift
for file; do drop "$file"; done
ctl daemon-reload
