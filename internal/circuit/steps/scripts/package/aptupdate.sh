# Defines fetch, which updates the package lists. It waits up to $wait seconds for another apt. Its arguments are
# options of apt-get.

fetch() {
	left=$wait
	until said=$(apt-get -q "$@" update </dev/null 2>&1); do
		case $said in
		*"ould not get lock"*) ;;
		*) printf '%s\n' "$said" >&2; return 1 ;;
		esac
		[ "$left" -gt 0 ] || { printf '%s\n' "$said" >&2; return 1; }
		sleep 1
		left=$((left - 1))
	done
}
