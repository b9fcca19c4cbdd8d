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
		dpkg-query -W -f='p\t${Package}\t${Architecture}\t${Version}\t${db:Status-Status}\t${db:Status-Want}\n' "$@" 2>/dev/null ||
			[ $? = 1 ] || said=$(dpkg-query -W "$@" 2>&1 >/dev/null) || unreadable "dpkg-query failed: $said" # 1 is for an unknown package
		;;
	dnf | zypper)
		echo "a $(uname -m)"
		said=$(rpm -q "$@" 2>&1) || case $said in
		*error:*) unreadable "rpm failed: $said" ;;
		*' is not installed'*) ;;
		*) unreadable "rpm failed: $said" ;;
		esac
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
	apk)
		list=$(apk list -I "$@" 2>/dev/null) || unreadable "apk list failed"
		printf '%s\n' "$list" | sed 's/^/k /'
		;;
	pacman)
		list=$(pacman -Q "$@" 2>&1) || case $list in *'was not found'*) ;; *) unreadable "pacman failed: $list" ;; esac
		printf '%s\n' "$list" | sed 's/^/q /'
		;;
	nix) nixlist || unreadable "nix profile list failed" ;;
	esac
}
# newest prints the newest versions that the package lists have in $release and $repositories, or "?" if they cannot
# be read.
newest() {
	# shellcheck disable=SC2046,SC2086 # one option for each repository
	case $m in
	apt)
		list=$(apt-cache -oAPT::Cmd::Pattern-Only=true ${release:+"-oAPT::Default-Release=$release"} policy "$@" 2>/dev/null) || printf 'c\t%s\t?\n' "$@"
		printf '%s\n' "$list" | awk '/^[^ ].*:$/ { sub(":$", ""); name = $0 } $1 == "Candidate:" { print "c\t" name "\t" $2 }'
		;;
	dnf) dnf -q $(printf ' --enablerepo=%s' $repositories | grep '=.') repoquery --upgrades --qf 'c\t%{name}\t%{evr}\n' "$@" 2>/dev/null || printf 'c\t%s\t?\n' "$@" ;;
	esac
}
# infile prints the version of the package $1 in the file $2, or "?" if the file is from a stranger, and does not have
# the SHA-256 $3. If the file cannot be read, it prints why.
infile() (
	locate "$2" f && [ -f "./$base" ] && open_file || { [ $? = 1 ] || echo "u	$1	$why"; return 0; }
	if stranger; then
		is=$(sha256sum </proc/self/fd/8)
		[ "${is%% *}" = "$3" ] || { printf 'f\t%s\t?\n' "$1"; return 0; }
	fi
	case $m in
	apt) version=$(debfield /proc/self/fd/8 Version 2>/dev/null) ;;
	*) version=$(rpm -qp --qf '%|EPOCH?{%{EPOCH}:}:{}|%{VERSION}-%{RELEASE}' /proc/self/fd/8 2>/dev/null) ;;
	esac
	echo "f	$1	${version:-unknown}"
)
