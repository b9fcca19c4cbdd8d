# Deletes the line $2 from the file $1, or puts back the line that was there before. It runs on the host because the
# file may be another one by now.

set -e
line=$2
locate_or_fail "$1" f && [ -f "./$base" ] || exit 0
before=-
if [ "$how" = restore ]; then
	[ -f "$backup" ] || no_copy
	before=$(cat "$backup")
fi
if [ "$before" = "=$line" ]; then verified; fi
remains present false
open_old
open_new
inherit
end=
[ -n "$(tail -c 1 "$old")" ] || end=n
# awk compares texts that look like numbers as numbers: "1.0" would be "1".
LINE=$line OLD=$before END=$end awk '
	function put(s) { if (any) printf "\n"; any = 1; printf "%s", s; cut = 0 }
	BEGIN { line = ENVIRON["LINE"] ""; old = ENVIRON["OLD"] "" }
	{ bare = $0 ""; cr = sub(/\r$/, "", bare) ? "\r" : "" }
	bare == line { cut = 1; if (substr(old, 1, 1) == "=") put(substr(old, 2) cr); next }
	{ put($0) }
	END { if (any && (ENVIRON["END"] != "" || cut)) printf "\n" }
' "$old" >&9
chmod "$(stat -L -c %a "$old")" "$new"
replace
