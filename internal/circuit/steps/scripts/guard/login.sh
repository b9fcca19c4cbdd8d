# Defines describe_login, which prints what the login of the user $1 depends on, besides the files that guarded.go lists:
# the user's name and ID, groups, home directory and key files, and the files that sshd and sudo are configured to read.
# It also prints each link at or below the patterns $2, and its target.

describe_login() {
	IFS=: read -r _ _ uid _ _ home _ <<E
$(entry passwd "$1")
E
	with_target home "$home"
	printf 'user %s\n' "$1" "$uid"
	! key_files "$1" || printf '%s\n' "$files" | while read -r name; do with_target keys "$name"; done
	for top in $2; do
		for name in "$top" "$top"/* "$top"/*/*; do
			[ ! -L "$name" ] || echo "link $(readlink -f "$name")	$name"
		done
	done
	cat /etc/group /etc/ssh/sshd_config /etc/ssh/sshd_config.d/* /etc/sudoers 2>/dev/null | user=$1 uid=$uid home=$home awk '
		function paths(kind, dir) {
			for (i = 2; i <= NF; i++) {
				gsub(/%h/, ENVIRON["home"], $i); gsub(/%u/, ENVIRON["user"], $i); gsub(/%U/, ENVIRON["uid"], $i)
				if ($i != "none") print kind, ($i ~ /^\// ? "" : dir "/") $i
			}
		}
		split($0, field, ":") == 4 && index("," field[4] ",", "," ENVIRON["user"] ",") { print "group", field[1] }
		{ gsub(/["=\r]/, " "); key = tolower($1) }
		key ~ /^(include|hostkey|hostcertificate)$/ { paths("sshd", "/etc/ssh") }
		key ~ /^authorized(keys|principals)command$/ { print "path", $2 }
		key ~ /^(authorizedprincipalsfile|trustedusercakeys|revokedkeys)$/ { paths("path", ENVIRON["home"]) }
		key ~ /^[@#]include(dir)?$/ { paths("path", "/etc") }
	' | while read -r kind name; do with_target "$kind" "$name"; done
}
# with_target prints the word $1 with the path $2, and again with the path that a link in it leads to.
with_target() {
	echo "$1 $2"
	up=$2
	while [ "$up" != "${up%/*}" ] && [ ! -L "$up" ]; do up=${up%/*}; done
	[ ! -L "$up" ] || echo "$1 $(readlink -f "$up")${2#"$up"}"
}
