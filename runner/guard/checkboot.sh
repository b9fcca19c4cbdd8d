# Prints what a reboot into the system $1 would change, and whether it can be a trial, in lines of the form "KEY VALUE".
# systems.sh, bootdefault.sh and entries.sh come before this text.

find_system "$(boot_default)" "$1" || find_system /run/current-system "$1"
specialise "$1"
next=$variant booted=$(readlink -f /run/booted-system)
differs_from_boot "$next" | sed 's/^/pending /'
print_inhibitors inhibitors /run/current-system
print_inhibitors next_inhibitors "$next"
[ ! -e "$next/init-interface-version" ] || cmp -s "$next/init-interface-version" /run/current-system/init-interface-version || echo "init changed"
printf 'booted %s\n' "$booted"
if [ "$next" = "$booted" ]; then echo "proven yes"; else obstacle "$next" "$booted" | sed 's/^/obstacle /'; fi
echo "end yes"
