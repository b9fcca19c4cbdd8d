# Defines reachable, which reads rules from a file of ufw. It fails if they block the port $port of SSH.

reachable() {
	rules=$(sed -n 's/^### tuple ### //p')
	for port in $(sshd -T 2>/dev/null | sed -n 's/^port //p') ${SSH_CONNECTION##* }; do
		printf '%s\n' "$rules" | awk -v port="$port" '
			$1 ~ /^(allow|limit)(_|$)/ && ($2 == "tcp" || $2 == "any") && $5 == "any" && $0 ~ / in(_[^ ]*)?( comment=[0-9a-f]*)?$/ {
				n = split($3, list, ",")
				for (i = 1; i <= n; i++) {
					two = split(list[i], ends, ":")
					if (list[i] == "any" || ends[1] + 0 <= port + 0 && port + 0 <= ends[two] + 0) found = 1
				}
			}
			END { exit !found }' || return
	done
}
