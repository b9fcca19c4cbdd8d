# These functions find the system behind a directory. tf-hosts compares and records only the systems that nixos_conf names.
# But a host can run a specialisation of one, and deploy-rs puts a tree of links to one into the profile.

# unwrap sets base to the directory that $1 leads to, or to the system that this directory has links to. It fails if the
# directory does not exist.
unwrap() {
	base=
	cd -P "$1" 2>/dev/null || return
	base=$PWD
	cd / || return
	[ -h "$base/nixos-version" ] && linked=$(readlink -f "$base/nixos-version") || return 0
	[ ! -e "${linked%/*}/bin/switch-to-configuration" ] || base=${linked%/*}
}

# find_system is like unwrap. If $1 is a specialisation, base is its parent, and special is its name. The system $2 and the
# generations of the profile never count as specialisations.
find_system() {
	special=
	unwrap /nix/var/nix/profiles/system
	parent=$base
	unwrap "$1" || return
	[ "$base" = "$parent" ] || [ "$base" = "${2-}" ] && return
	for generation in /nix/var/nix/profiles/system-*-link; do
		# shellcheck disable=SC3013 # see is_parent
		[ "$generation" -ef "$base" ] && return
	done
	is_parent "$parent" && return
	for parent in $(nix-store --query --referrers "$base" 2>/dev/null); do
		is_parent "$parent" && return
	done
	return 0
}

is_parent() {
	for child in "$1"/specialisation/*; do
		# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
		[ "$child" -ef "$base" ] && base=$1 special=${child##*/} && return
	done
	return 1
}

# specialise sets variant to the specialisation of the system $1 with the name in special, or to $1 if it has none.
specialise() {
	variant=$1
	[ -z "$special" ] || [ ! -e "$1/specialisation/$special" ] || variant=$(readlink -f "$1/specialisation/$special")
}

# print_inhibitors prints the switch inhibitors of the system $2, with the word $1 before each line.
print_inhibitors() {
	[ ! -e "$2/switch-inhibitors" ] || while read -r line || [ -n "$line" ]; do printf '%s %s\n' "$1" "$line"; done <"$2/switch-inhibitors"
}
