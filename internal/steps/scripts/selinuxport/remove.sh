# Removes the port $1 of the protocol $2, unless the policy defines it.

selinuxenabled 2>/dev/null || exit 0
if semanage port --list --locallist --noheading | grep -q "[[:space:]]$2[[:space:]].*\<$1\>"; then
	semanage port --delete --proto "$2" "$1"
fi
