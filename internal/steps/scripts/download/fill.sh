# Defines fill, which downloads $url. Stdin has the request headers, as a configuration of curl. They only reach the
# server of $url: curl would send most of them to the target of a redirect, too.

fill() {
	config=$(cat)
	(download) || exit
}
download() {
	if command -v curl >/dev/null; then
		if [ -n "$netrc" ]; then
			locate "$netrc" f && [ -f "./$base" ] && open_file || fail "netrc_file cannot be read: ${why:-$netrc is not a file}"
			netrc=/proc/self/fd/8
		fi
		from=$url
		for _ in 1 2 3 4 5 6 7 8 9 10; do
			answer=$(printf '%s\n' "$config" | curl -q -K - -sS --globoff --proto =http,https --connect-timeout 30 --speed-limit 1 --speed-time 120 \
				${netrc:+--netrc-file "$netrc"} -o "$new" -w '\n%{http_code} %{redirect_url}' "$from" 2>&1) || fail "downloading $from failed: ${answer%??000*}"
			answer=${answer##*
}
			to=${answer#* }
			case $answer in
			2*) return ;;
			30[12378]' http'*) ;;
			*) fail "downloading $from failed: the server answered ${answer%% *}" ;;
			esac
			case $from,$to in https:*,http:*) fail "downloading $from failed: it redirects to $to, which is not encrypted" ;; esac
			[ "$(origin "$from")" = "$(origin "$to")" ] || config=
			from=$to
		done
		fail "downloading $url failed: too many redirects"
	elif [ -n "$config$netrc" ]; then
		fail "netrc_file and headers need curl; install it in an earlier step"
	elif command -v wget >/dev/null; then
		quiet=-q
		! wget --version >/dev/null 2>&1 || quiet=-nv
		answer=$(wget "$quiet" -T 120 -O "$new" "$url" 2>&1) || fail "downloading $url failed: $answer"
	else
		fail "the host has neither curl nor wget; install one of them in an earlier step"
	fi
}
# origin prints the scheme, host and port of the URL $1.
origin() { printf '%s\n' "$1" | sed 's|^\([a-z]*://[^/?#]*\).*|\1|'; }
