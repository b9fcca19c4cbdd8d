# Keeps a copy of the file $1, for a step that found the file as wanted.

set -e
locate "$1" "$2" || fail "$why"
open_old
backup
