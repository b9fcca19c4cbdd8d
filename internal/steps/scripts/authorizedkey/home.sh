# Sets $home to the home directory of the user $1, or to nothing if there is no such user.

set -e
home=$(entry passwd "$1") || home=
home=$(printf '%s\n' "$home" | cut -d: -f6)
