# Removes the timer $1 and the files after $2.

ctl --quiet disable --now -- "$unit" 2>/dev/null || :
shift 2
for file; do drop "$file"; done
ctl daemon-reload
