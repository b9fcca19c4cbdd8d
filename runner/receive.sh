copies=/run/tf-hosts/copy
[ -d "$copies" ] || (umask 077 && mkdir -p "$copies")
echo "$1" >"$copies/$$"
for file in "$copies"/*; do [ -d "/proc/${file##*/}" ] || rm -f "$file"; done
exec nix-daemon --stdio
