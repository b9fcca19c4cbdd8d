# Sets the variables of a login as the user $1, which can be a name or an ID: programs keep files in $HOME, and the user
# cannot enter that of root. Then $1 is the name of the user, which the variables of the step cannot change.

entry=$(entry passwd "$1") || fail "there is no user $1"
set -- "${entry%%:*}"
HOME=${entry%:*}
export HOME="${HOME##*:}" USER="$1" LOGNAME="$1"
