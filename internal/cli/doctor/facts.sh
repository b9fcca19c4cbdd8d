# units.sh of the runner comes before this text.
LC_ALL=C
export LC_ALL
echo now "$(date +%s)"
[ -e /etc/NIXOS ] && echo nixos yes
[ -r /etc/os-release ] && echo os "$(sed -n 's/^PRETTY_NAME=//p' /etc/os-release | tr -d '"')"
[ -r /etc/os-release ] && grep -Eq '^ID=("?)nixos' /etc/os-release && echo nixos yes
echo daemon "$(command -v nix-daemon)"
echo init "$(cat /proc/1/comm 2>/dev/null)"
echo system "$(systemctl is-system-running 2>/dev/null)"
look_at_units '' '' '' || echo system unknown
free() { [ -d "$2" ] && df -Pk "$2" 2>/dev/null | { read -r _ && read -r _ _ _ kib _ && echo "$1" "$kib"; }; }
free store /nix/store
free boot /boot
! has_open_record || echo open_record yes
echo end yes
