# Checks out a commit in the directory $1. The other arguments are for git/program.sh.

set -e
makedir "$1" 755
shift
choose "$4" || fail "$why"
run 3600 fetch "$@" || fail "$why"
run 3600 prepare "$@" || fail "$why"
receipt
run 3600 checkout "$@" || fail "$why"
