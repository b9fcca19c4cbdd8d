# Removes the port $1 of the protocol $2, unless the policy defines it.

is_local() {
	list=$(semanage port --list --locallist --noheading) || fail "semanage cannot list the ports"
	printf '%s\n' "$list" | grep -Eq "[[:space:]]$2[[:space:]](.*[ ,])?$1(,| |\$)"
}
if selinuxenabled 2>/dev/null && is_local "$@"; then
	semanage port --delete --proto "$2" "$1" || exit
	! is_local "$@" || fail "the port still has its type"
fi
verified
