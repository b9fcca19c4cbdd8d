# Prints the manager that $1 means, then what that manager prints for the packages in the other arguments.

packages() {
	m=$1
	shift
	detect
	case $m in
	apt) have dpkg-query || m=none ;;
	dnf | zypper) have rpm && have "$m" || m=none ;;
	apk | pacman | nix) have "$m" || m=none ;;
	esac
	echo "$m"
	case $m in
	apt)
		echo "a $(dpkg --print-architecture)"
		dpkg-query -W -f='p\t${Package}\t${Architecture}\t${Version}\t${db:Status-Status}\t${db:Status-Want}\n' "$@" 2>/dev/null || :
		;;
	dnf | zypper)
		echo "a $(uname -m)"
		facts='%{ARCH}\t%|EPOCH?{%{EPOCH}:}:{}|%{VERSION}-%{RELEASE}\tinstalled\tinstall\n'
		rpm -q --qf "p\t%{NAME}\t$facts" "$@" 2>/dev/null | while read -r line; do
			case $line in
			p*' is not installed') ;;
			p*) printf '%s\n' "$line"; continue ;;
			*) continue ;;
			esac
			line=${line#package } line=${line%% *}
			rpm -q --whatprovides --qf "v\t$line\t$facts" "$line" 2>/dev/null | grep '^v	' | head -n 1
		done
		;;
	apk) apk list -I "$@" 2>/dev/null | sed 's/^/k /' || : ;;
	pacman) pacman -Q "$@" 2>/dev/null | sed 's/^/q /' || : ;;
	nix) nixlist ;;
	esac
}
# newest prints the newest versions that the package lists have in $release and $repositories.
newest() {
	# shellcheck disable=SC2046,SC2086 # one option for each repository
	case $m in
	apt) apt-cache ${release:+"-oAPT::Default-Release=$release"} policy "$@" 2>/dev/null | awk '/^[^ ].*:$/ { sub(":$", ""); name = $0 } $1 == "Candidate:" { print "c\t" name "\t" $2 }' ;;
	dnf) dnf -q $(printf ' --enablerepo=%s' $repositories | grep '=.') repoquery --upgrades --qf 'c\t%{name}\t%{evr}\n' "$@" 2>/dev/null | grep '^c	' || : ;;
	esac
}
# infile prints the version of the package $1 in the file $2, or "?" if the file is from a stranger, and does not have
# the SHA-256 $3.
infile() (
	locate "$2" f && [ -f "./$base" ] && open_file || return 0
	if stranger; then
		is=$(sha256sum </proc/self/fd/8)
		[ "${is%% *}" = "$3" ] || { printf 'f\t%s\t?\n' "$1"; return 0; }
	fi
	case $m in
	apt) version=$(debfield /proc/self/fd/8 Version 2>/dev/null) ;;
	*) version=$(rpm -qp --qf '%|EPOCH?{%{EPOCH}:}:{}|%{VERSION}-%{RELEASE}' /proc/self/fd/8 2>/dev/null) ;;
	esac
	printf 'f\t%s\t%s\n' "$1" "${version:-unknown}"
)
