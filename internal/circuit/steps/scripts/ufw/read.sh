# Prints each rule from the files of ufw after 4 or 6, "u" and the name of a file that cannot be read, and v6 if rules
# also apply to IPv6. If $1 is set, it prints whether the firewall is on. It reads the files because the command ufw is
# slow, and shows no rules while the firewall is off.

if command -v ufw >/dev/null; then
	dir=/etc/ufw
	[ -e $dir/user.rules ] || dir=/lib/ufw
	for v in 4 6; do
		f=$dir/user.rules
		[ $v = 4 ] || f=$dir/user6.rules
		if [ -r "$f" ]; then sed -n "s/^### tuple ### /$v /p" "$f" || echo "u $f"
		elif [ -e "$dir" ]; then echo "u $f"
		fi
	done
	if grep -q "^IPV6=[\"']\{0,1\}[yY]" /etc/default/ufw 2>/dev/null; then echo v6; fi
	if [ -n "$1" ]; then
		case $(ufw status 2>/dev/null) in
		*"Status: active"*) echo on ;;
		*"Status: inactive"*) echo off ;;
		*) echo "u the status of ufw" ;;
		esac
	fi
fi
echo .
