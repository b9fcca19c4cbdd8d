# Changes a package. packageScript in package.go sets its variables.

set -e
detect
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_MODE=l NEEDRESTART_SUSPEND=1 APT_LISTCHANGES_FRONTEND=none UCF_FORCE_CONFFOLD=1
[ -z "$installs" ] || record_absence
# Without this option, apt takes an unknown name with a dot or a plus for a regular expression.
exact=-oAPT::Cmd::Pattern-Only=true
aptget() { apt-get "$exact" -y -q -o DPkg::Lock::Timeout="$wait" -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold "$@" </dev/null || { code=$?; holder >&2; exit "$code"; }; }
# holder prints which process holds the lock of dpkg.
holder() {
	for f in /var/lib/dpkg/lock-frontend /var/lib/dpkg/lock; do
		inode=$(stat -c %i "$f" 2>/dev/null) || continue
		while read -r _ _ _ _ pid at _; do
			case $at in *:"$inode") echo "$f is held by process $pid ($(cat "/proc/$pid/comm" 2>/dev/null))" ;; esac
		done </proc/locks
	done
}
# lists asks the package lists of apt, and known finds the package in them.
lists() { apt-cache "$exact" ${release:+"-oAPT::Default-Release=$release"} "$@" 2>/dev/null; }
known() { [ -n "$(lists show "$name${version:+=$version}")" ]; }
# pick replaces $version by the first argument that begins with it, as sameVersion compares them.
pick() {
	for found; do
		is=${found#0:} want=${version#0:}
		case $want in *:*) ;; *) is=${is#*:} ;; esac
		case $is in
		"$want") ;;
		"$want"[0-9]*) case $want in *[0-9]) continue ;; esac ;;
		"$want"*) ;;
		*) continue ;;
		esac
		version=$found
		return
	done
}
# complete_version replaces $version by a whole one, which apt needs.
complete_version() {
	# shellcheck disable=SC2046 # one argument for each version
	[ -z "$version" ] || known || pick $(lists policy "$name" | sed -n 's/^  Candidate: //p') $(lists madison "$name" | cut -d'|' -f2)
}
stamp=$state_dir/apt-updated
are_old() { [ -z "$(find /var/lib/apt/lists /var/lib/apt/periodic/update-success-stamp "$stamp" -maxdepth 0 -mmin -1440 2>/dev/null)" ]; }
updated=
update_lists() {
	updated=y
	case $m in
	apt) fetch && mkdir -p "$state_dir" && : >"$stamp" ;;
	dnf) dnf -q --enablerepo='*' clean expire-cache ;;
	zypper) ZYPP_LOCK_TIMEOUT=$wait zypper -n --quiet refresh --force ;;
	apk) apk update --wait "$wait" ;;
	pacman) pacman -Syy --noconfirm ;;
	esac
}
# needs_lists reports whether the package lists have to be updated before the first attempt. Only apt is asked: dnf, zypper
# and apk update old lists by themselves.
needs_lists() (
	[ "$m" = apt ] || exit
	complete_version
	! known || are_old
)
# find_package completes $version, and ends the script if the lists of apt do not have the package.
find_package() {
	[ -z "$source" ] || return 0
	complete_version
	known && return
	if [ -n "$version" ] && [ -n "$(apt-cache "$exact" show "$name" 2>/dev/null)" ]; then
		fail "$name has no version $version; it has: $(apt-cache madison "$name" | cut -d'|' -f2 | tr -d ' ' | sort -u | tr '\n' ' ')"
	fi
	by=$(apt-cache "$exact" showpkg "$name" 2>/dev/null | sed '1,/^Reverse Provides:/d' | cut -d' ' -f1 | sort -u | tr '\n' ' ')
	[ -z "$by" ] || fail "$name is a virtual package; name one of the packages that provide it: $by"
	fail "package \"$name\" not found"
}
# spare_others ends the removal of a step if apt would also remove packages that somebody has asked for.
spare_others() {
	others=$(apt-get "$exact" -s remove "$name" | awk -v name="$name" '$1 == "Remv" && $2 != name && index(name, $2 ":") != 1 { print $2 }')
	# shellcheck disable=SC2086 # one argument for each package
	[ -z "$others" ] || others=$(apt-mark showmanual $others | tr '\n' ' ')
	[ -z "$others" ] || leave "other packages depend on it: ${others% }"
}
# copy_source copies $source to a directory that only root can change, so that the file stays as it was checked.
copy_source() {
	locate "$source" f || fail "$why"
	open_old
	[ -n "$old" ] || fail "$source does not exist"
	[ -n "$sum" ] || ! stranger || fail "any user of the host could have created $source, because everybody can write to its directory; set source_sha256, or use a directory that only root can change"
	dir=$(mktemp -d /var/tmp/tf-hosts.XXXXXXXXXX)
	trap 'rm -rf "$dir"' EXIT
	chmod 755 "$dir"
	file=$dir/$name.$1
	cat "$old" >"$file"
	chmod 644 "$file"
	is=$(sha256sum <"$file")
	[ -z "$sum" ] || [ "${is%% *}" = "$sum" ] || fail "$source has the SHA-256 ${is%% *}, not $sum"
	if [ "$1" = deb ]; then is=$(debfield "$file" Package); else is=$(rpm -qp --qf '%{NAME}' "$file"); fi || fail "$source is not a .$1 file"
	[ "$is" = "$name" ] || fail "$source contains the package $is, not $name"
	[ "$1" = deb ] || version=$(rpm -qp --qf '%{VERSION}-%{RELEASE}' "$file")
}
install_with_apt() {
	find_package
	receipt
	set -- install
	[ "$down" != d ] || set -- "$@" --allow-downgrades
	[ -z "$release" ] || set -- "$@" -t "$release"
	[ -z "$version$file" ] || set -- "$@" --allow-change-held-packages
	case $recommends in true) set -- "$@" --install-recommends ;; false) set -- "$@" --no-install-recommends ;; esac
	was=$(dpkg-query -W -f='${db:Status-Want}' "$name" 2>/dev/null || :)
	aptget "$@" "${file:-$name${version:+=$version}}"
	[ -n "$hold" ] || [ "$was" != hold ] || apt-mark hold "$name" >/dev/null # apt removes the hold, which nobody asked for
}
install_with_dnf() {
	receipt
	set --
	for one in $repositories; do set -- "$@" "--enablerepo=$one"; done
	# shellcheck disable=SC2046 # one argument for each version
	[ -z "$version" ] || [ -n "$file" ] || pick $(dnf -q "$@" repoquery --qf '%{evr}\n' "$name" | sort -rV)
	what=${file:-$name${version:+-$version}}
	if [ "$down" != d ]; then dnf -y -q "$@" install "$what"
	elif ! dnf -y -q "$@" install "$what" || ! rpm -q "$name-${version#*:}" >/dev/null 2>&1; then dnf -y -q "$@" downgrade "$what"
	fi
	[ -z "$latest" ] || dnf -y -q "$@" upgrade "$name"
}
install_with_zypper() {
	receipt
	set -- -n --quiet install
	[ "$down" != d ] || set -- "$@" --oldpackage
	# shellcheck disable=SC2046 # one argument for each version
	[ -z "$version" ] || pick $(ZYPP_LOCK_TIMEOUT=$wait zypper -n --quiet search -s --match-exact -t package "$name" | tr -d ' ' | cut -d'|' -f4)
	ZYPP_LOCK_TIMEOUT=$wait zypper "$@" "$name${version:+=$version}" || {
		code=$?
		case $code in 10[012367]) ;; *) exit "$code" ;; esac # only advice; 104 is "not found", 105 "interrupted"
	}
}
install_with_pacman() {
	[ -z "$version" ] || fail "pacman only installs the version in its package lists"
	receipt
	pacman -S --noconfirm --needed "$name"
}
install_with_nix() {
	[ -z "$version" ] || fail "nix only installs the version in nixpkgs"
	receipt
	nix --extra-experimental-features 'nix-command flakes' profile install "nixpkgs#$name"
}
install_with_apk() {
	receipt
	apk add --wait "$wait" "$name${version:+=~$version}"
}
# attempt installs the package, and sets $code and $said. The errors go to a file, because a daemon that the package starts
# would keep a pipe open. A subshell in a condition would ignore "set -e".
attempt() {
	errors=$(mktemp)
	set +e
	(set -e; "install_with_$m") 2>"$errors"
	code=$?
	set -e
	said=$(cat "$errors")
	rm -f "$errors"
}
# blames_lists reports whether old package lists can be the cause of the errors in $said.
blames_lists() {
	case $m in
	apt) set -- 'Failed to fetch|Unable to correct problems|Unable to satisfy dependencies' ;;
	dnf) set -- 'Error downloading packages|Failed to download|Error opening|incorrect checksum' ;;
	zypper) set -- 'not found on medium|Failed to provide|Download .*error' ;;
	apk) set -- 'mentioned in index not found|BAD signature|HTTP 404' ;;
	pacman) set -- 'failed retrieving file' ;;
	*) return 1 ;;
	esac
	printf '%s\n' "$said" | grep -qE "$1"
}
# install_package updates the package lists at most once. With auto, it ignores a failed update, because the package can
# come from another source than the broken one.
install_package() {
	case $update in
	always) update_lists ;;
	auto) if needs_lists; then update_lists || :; fi ;;
	esac
	attempt
	[ "$code" != 0 ] || return 0
	if [ "$update" = auto ] && [ -z "$updated" ] && blames_lists; then
		update_lists || :
		attempt
	fi
	printf '%s\n' "$said" >&2
	return "$code"
}
if [ -n "$source" ] && [ "$do" = install ]; then
	case $m in
	apt) copy_source deb ;;
	dnf) copy_source rpm ;;
	*) fail "source needs apt or dnf" ;;
	esac
fi
case $m.$do in
*.install) install_package ;;
apt.hold) receipt ;;
apt.remove)
	[ -n "$absent" ] || spare_others
	receipt
	aptget remove --allow-change-held-packages "$name"
	;;
dnf.remove) receipt; dnf -y -q --setopt=clean_requirements_on_remove=False remove "$name" ;; # other steps may want them
zypper.remove) receipt; ZYPP_LOCK_TIMEOUT=$wait zypper -n --quiet remove "$name" ;;
apk.remove) receipt; apk del --wait "$wait" "$name" ;;
pacman.remove) receipt; pacman -R --noconfirm "$name" ;;
nix.remove)
	receipt
	# By store path: the meaning of a name depends on the version of nix. Each attrPath comes before its store paths.
	attribute=
	at=$(nixlist | tr '"' '\n' | while read -r path; do
		case $path in
		legacyPackages.*.* | packages.*.*) attribute=${path#*.*.} ;;
		*'}'*) attribute= ;;
		/nix/store/*) [ "$attribute" != "$name" ] || { echo "$path"; continue; } ;;
		esac
		case ${path#/nix/store/????????????????????????????????-} in "$name" | "$name"-[0-9]*) echo "$path" ;; esac
	done)
	# shellcheck disable=SC2086 # one argument for each store path
	nix --extra-experimental-features 'nix-command flakes' profile remove $at
	;;
*) fail "$m does not support this: $do" ;;
esac
if [ "$m" = apt ]; then
	case $hold in true) apt-mark hold "$name" >/dev/null ;; false) apt-mark unhold "$name" >/dev/null ;; esac
fi
