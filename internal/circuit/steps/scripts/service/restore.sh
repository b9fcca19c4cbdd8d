# Starts or stops, and enables or disables the unit, as it was before the step.

[ -e "$backup" ] || no_copy
read -r active file <"$backup"
reread
case $file in
enabled) ctl enable -- "$unit"; remains is_enabled true ;;
disabled) disable; remains is_enabled false ;;
esac
case $active in
active) ctl start -- "$unit"; remains running true ;;
inactive | failed) ctl stop -- "$unit"; remains running false ;;
*) case $file in enabled | disabled) ;; *) leave "the unit was $active before the step" ;; esac ;;
esac
