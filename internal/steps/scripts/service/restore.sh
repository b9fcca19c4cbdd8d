# Starts or stops, and enables or disables the unit, as it was before the step.

[ -e "$backup" ] || leave "there is no copy of the previous version"
read -r active file <"$backup"
reread
case $file in
enabled) ctl enable -- "$unit" ;;
disabled) disable ;;
esac
case $active in
active) ctl start -- "$unit" ;;
inactive | failed) ctl stop -- "$unit" ;;
esac
