# Writes the units of the timer $1, which runs at $3: the service $4 and the timer $5.

if command -v systemd-analyze >/dev/null; then
	why=$(systemd-analyze calendar -- "$3" 2>&1) || fail "on_calendar is not valid: $(printf '%s\n' "$why" | head -n 1)"
fi
receipt
put "/etc/systemd/system/${1%.timer}.service" "$4"
put "/etc/systemd/system/$1" "$5"
ctl daemon-reload
ctl --quiet enable -- "$unit"
up restart
