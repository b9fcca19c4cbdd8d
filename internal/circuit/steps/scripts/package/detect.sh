# Defines detect, which replaces m = auto by the package manager of the host, debfield, which prints a field of a .deb
# file, and nixlist, which prints what nix has installed.

have() { command -v "$1" >/dev/null 2>&1; }
detect() {
	[ "${m:-auto}" = auto ] || return 0
	if have dpkg-query && have apt-get; then m=apt
	elif have rpm && have zypper; then m=zypper
	elif have rpm && have dnf; then m=dnf
	elif have apk; then m=apk
	elif have pacman; then m=pacman
	elif [ -e /etc/NIXOS ]; then m=nixos
	else m=none
	fi
}
debfield() { PATH=/usr/sbin:/usr/bin:/sbin:/bin dpkg-deb -f "$@"; } # with the tools that apt uses for it
nixlist() { # an old nix has no --json
	nix --extra-experimental-features 'nix-command flakes' profile list --json 2>/dev/null || cat "$HOME/.nix-profile/manifest.json" 2>/dev/null ||
		{ [ ! -e "$HOME/.nix-profile" ] && nix --version >/dev/null && echo '{}'; }
}
