# Links /etc/localtime to the time zone $1. Debian also has the name in a file.

set -e
zone=/usr/share/zoneinfo/$1
[ -f "$zone" ] || fail "$zone does not exist; install the package tzdata, or correct the name (on NixOS, set time.timeZone in the system configuration)"
locate_or_fail /etc/localtime || fail "$why"
relink "$zone"
[ ! -f ./timezone ] || put /etc/timezone "$1"
