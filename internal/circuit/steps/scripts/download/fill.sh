# Defines fill, which downloads $url. Stdin has the request headers, as a configuration of curl. They only reach the
# server of $url: curl would send most of them to the target of a redirect, too.

fill() {
	config=$(cat)
	for pause in 1 2 4 8 ''; do
		(download) && return || [ $? = 75 ] || exit 93
		sleep "$pause"
	done
}
# failed ends an attempt with the reason $2. If $1 is the HTTP status of a busy server, or "network", another attempt
# follows. The reason can contain the target of a redirect, whose login and query can be secret.
failed() {
	case $1 in 408 | 429 | 50[0234] | network) [ -z "$pause" ] || exit 75 ;; esac
	fail "downloading $url failed: $(printf '%s\n' "$2" | sed 's|://[^/ ]*@|://|g; s|?[^ ]*||g')"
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
				${netrc:+--netrc-file "$netrc"} -o "$new" -w '\n%{http_code} %{redirect_url}' "$from" 2>&1) ||
				case $? in
				6 | 7 | 16 | 18 | 28 | 35 | 52 | 55 | 56 | 92) failed network "${answer%?[0-9][0-9][0-9] *}" ;;
				*) failed '' "${answer%?[0-9][0-9][0-9] *}" ;;
				esac
			answer=${answer##*
}
			to=${answer#* }
			case $answer in
			2*) return ;;
			30[12378]' http'*) ;;
			*) failed "${answer%% *}" "the server answered ${answer%% *}" ;;
			esac
			case $from,$to in https:*,http:*) failed '' "it redirects to $to, which is not encrypted" ;; esac
			[ "$(origin "$from")" = "$(origin "$to")" ] || config=
			from=$to
		done
		fail "downloading $url failed: too many redirects"
	elif [ -n "$config$netrc" ]; then
		fail "netrc_file and headers need curl; install it in an earlier step"
	elif command -v wget >/dev/null; then
		quiet=-q once=
		! wget --version >/dev/null 2>&1 || quiet=-nv once=--tries=1
		answer=$(wget "$quiet" ${once:+"$once"} -T 120 -O "$new" "$url" 2>&1) && return
		status=$(printf '%s\n' "$answer" | sed -nE 's/.*(ERROR|HTTP\/[0-9.]+) ([0-9]{3}).*/\2/p' | tail -n 1)
		failed "${status:-network}" "$answer"
	else
		fail "the host has neither curl nor wget; install one of them in an earlier step"
	fi
}
# origin prints the scheme, host and port of the URL $1.
origin() { printf '%s\n' "$1" | sed 's|^\([a-z]*://[^/?#]*\).*|\1|'; }
