# Makes all hosts print in the same form, and defines fail. It comes before all other scripts.

LC_ALL=C LANGUAGE=C LANG=C TZ=UTC PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/run/wrappers/bin:/run/current-system/sw/bin
export LC_ALL LANGUAGE LANG TZ PATH
unset POSIXLY_CORRECT GREP_OPTIONS CDPATH ENV
umask 077
fail() { printf '%s\n' "$1" >&2; exit 93; }
