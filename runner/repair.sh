# Replaces the store paths in the arguments with those of the binary cache on stdin, a tar archive. Nix does not import a
# path that it counts as valid, and cannot delete one that is in use. It only repairs a path from a cache.

for cache in /nix/var/tf-hosts-repair.*; do [ -d "/proc/${cache##*.}" ] || rm -rf "$cache"; done
cache=/nix/var/tf-hosts-repair.$$
trap 'rm -rf "$cache"' EXIT
mkdir -p "$cache" && chmod 700 "$cache" && tar -xf - -C "$cache" &&
	nix-store --repair-path --option substitute true --option substituters "file://$cache?trusted=true" "$@"
