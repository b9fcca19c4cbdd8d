# Prints how far the activation with the record $1 is, as a user without root can see it. records.sh comes before this text.

if in_trial "$1"; then
	echo trial
elif alive "$1" || [ "$(systemctl is-system-running 2>/dev/null)" = starting ]; then
	echo running
else
	echo ended
fi
