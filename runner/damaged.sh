# Prints the store paths whose files are not what Nix has recorded, among those that the paths on stdin need. Each path
# comes after those that it needs: Nix can repair derivations only in that order.
#
# $1 = a derivation, or nothing. If the host has it, the outputs that its build can use count, too.
#
# Nix records a path as valid before its files are on the disk, so a power cut can leave them empty. To read everything would
# take too long, so the packages of the running system count as whole. That proves nothing about a kernel or an initrd
# until the host has booted it.

if [ -e "$1" ]; then set -- --include-outputs "$1"; else set --; fi
needed=$(xargs nix-store --query --requisites "$@") || exit
unproven=none
for part in . kernel initrd; do
	# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
	[ ! -e "/run/current-system/$part" ] || [ "/run/current-system/$part" -ef "/run/booted-system/$part" ] && continue
	file=$(readlink -f "/run/current-system/$part")
	file=${file#/nix/store/}
	unproven="$unproven
/nix/store/${file%%/*}"
done
suspects=$(
	grep -vxFf /dev/fd/3 <<NEEDED 3<<WHOLE
$needed
NEEDED
$(nix-store --query --requisites /run/current-system | grep -vxF "$unproven")
WHOLE
) || exit "$(($? != 1))"
[ -n "$suspects" ] || exit 0
# Nix stops at a path that is missing completely, so a group that fails is checked one by one. The garbage collector may
# have removed a path in the meantime.
# shellcheck disable=SC2016 # for the inner shell
verify='nix-store --verify-path "$@" || for path; do
	nix-store --verify-path "$path" || ! nix-store --check-validity "$path" || echo "$path"
done'
# A long list has duplicates, because xargs has split it.
printf '%s\n' "$suspects" | cat -n | sort -uk 2 | sort -n | cut -f 2 | xargs -n 100 sh -c "$verify" sh
