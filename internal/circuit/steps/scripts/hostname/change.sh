# Sets the name of the host to $1.

set -e
locate_or_fail /etc/hostname || fail "$why"
[ ! -L ./hostname ] || fail "/etc/hostname is a symbolic link; on NixOS, set networking.hostName in the system configuration"
receipt
put /etc/hostname "$1"
[ "$(uname -n)" = "$1" ] || hostname "$1" 2>/dev/null || printf '%s\n' "$1" >/proc/sys/kernel/hostname || fail "the host name of the running system cannot be changed; it stays $(uname -n) until the next reboot"
