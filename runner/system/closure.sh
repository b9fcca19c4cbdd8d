# Prints the running system and the systems "$@", each with the paths of its closure and then their sizes in the same
# order.

find_system /run/current-system && running=$base || { echo "no system runs" >&2; exit 1; }
for system in "$running" "$@"; do
	paths=$(nix-store --query --requisites "$system") || exit 1
	echo "system $system"
	printf '%s\n' "$paths" | sed 's/^/path /'
	printf '%s\n' "$paths" | xargs -n 500 nix-store --query --size | sed 's/^/size /' || exit 1
done
echo "end yes"
