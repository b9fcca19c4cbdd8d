# Has a new unit end an activation whose own unit is gone without a result. The exit code is 75 while the host shuts down.
# records.sh and launch.sh come before this text.
#
# $1 = the name of the record, $2 = settle, or resume for a trial boot
# stdin = the program activate.sh

load_record "$1" || exit
[ "$(systemctl is-system-running 2>/dev/null)" = stopping ] && exit 75
install_program && launch "$1" "$2"
