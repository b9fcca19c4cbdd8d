# Leaves $1 and $2, the files of the repository and its key for the package manager of the host.

set -e
m=auto
detect
case $m in apt) ;; dnf) shift 2 ;; *) fail "a repository needs apt or dnf" ;; esac
