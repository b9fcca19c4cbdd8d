rm -f /nix/var/nix/gcroots/tf-hosts/copied
while read -r path; do
	[ -e "$path" ] || continue
	nix-store --check-validity "$path" 2>/dev/null || nix-store --delete "$path"
done
