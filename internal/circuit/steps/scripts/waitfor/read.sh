# Has a function for each kind of condition, which prints 1 if it is met, or 0. After 0, there can be a reason.

look() { "$@"; }
port() {
	[ -r /proc/net/tcp ] || unreadable "/proc/net/tcp cannot be read by this login"
	for t in /proc/net/tcp /proc/net/tcp6; do
		[ -r "$t" ] || continue
		while read -r _ at _ state _; do
			case $at.$state in *:$1.0A) echo 1; return ;; esac
		done <"$t"
	done
	echo 0
}
path() { if exists "$1"; then echo 1; elif missing "$1"; then echo 0; else echo "0 this login cannot reach the path"; fi; }
gone() { if missing "$1"; then echo 1; elif exists "$1"; then echo 0; else presence "$1"; fi; }
holds() {
	if locate "$1" f && [ -f "./$base" ] && open_file && why="reading $1 failed" && grep -qF -e "$2" <&8; then echo 1
	elif [ $? = 1 ]; then echo 0
	else echo "0 $why" # the file may become readable while the step waits
	fi
}
check() { if (login_environment && exec timeout 60 /bin/sh -c "$1") >/dev/null 2>&1 </dev/null; then echo 1; else echo 0; fi; }
# answers asks the URL $1 for one of the status codes $2 and the text $3. With $4, it accepts any certificate.
answers() (
	codes=$2 text=$3
	if command -v curl >/dev/null; then
		set -- curl -q -sSL --globoff ${4:+-k} -D /dev/stderr "$1"
	elif ! command -v wget >/dev/null; then
		echo "r the host has neither curl nor wget; install one of them in an earlier step"
		return
	elif wget --version >/dev/null 2>&1; then
		set -- wget -nv -S --no-hsts --content-on-error ${4:+--no-check-certificate} -O - "$1"
	else
		missing=
		case $1,$4 in https:*,) missing="check certificates" ;; esac
		case ${text:+ $codes} in *' '[!2]*) missing="return the text of an error" ;; esac
		if [ -n "$missing" ]; then
			echo "r the wget of BusyBox does not $missing; install curl in an earlier step"
			return
		fi
		set -- wget -q -S ${4:+--no-check-certificate} -O - "$1"
	fi
	unset http_proxy https_proxy HTTPS_PROXY all_proxy ALL_PROXY
	# The headers are in stderr, and the body is in stdout.
	said=$({ timeout 30 "$@" | if [ -n "$text" ]; then grep -qF -e "$text"; else cat >/dev/null; fi; } 2>&1) && found=1 || found=
	code=$(printf '%s\n' "$said" | sed -n 's|^ *HTTP/[0-9.]* \([0-9]*\).*|\1|p' | tail -n 1)
	case " $codes ,$code,$found" in
	*,,*) echo "0 there was no answer: $(printf '%s\n' "$said" | head -n 1)" ;;
	*" $code "*,1) echo 1 ;;
	*" $code "*) echo "0 the answer does not contain the text" ;;
	*) echo "0 the server answered $code" ;;
	esac
)
