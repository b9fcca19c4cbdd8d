# failedunits.sh of the runner comes before this text.
# shellcheck disable=SC2034 # it reads steady
steady=15 failed=
LC_ALL=C
export LC_ALL
say() { printf '%s %s\n' "$1" "$2"; }
say now "$(date +%s)"
[ -e /etc/NIXOS ] && say nixos yes
[ -r /etc/os-release ] && say os "$(sed -n 's/^PRETTY_NAME=//p' /etc/os-release | tr -d '"')"
[ -r /etc/os-release ] && grep -Eq '^ID=("?)nixos' /etc/os-release && say nixos yes
say daemon "$(command -v nix-daemon)"
say init "$(cat /proc/1/comm 2>/dev/null)"
say system "$(systemctl is-system-running 2>/dev/null)"
scan_units '*.service' || say system unknown
for unit in $failed; do say failed "$unit"; done
free() { [ -d "$2" ] && df -Pk "$2" 2>/dev/null | { read -r _ && read -r _ _ _ kib _ && say "$1" "$kib"; }; }
free store /nix/store
free boot /boot
say end yes
