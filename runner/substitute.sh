# Downloads those of the paths on stdin that the binary caches of the host have. It exits with 3 if a cache does not answer a question about
# the path $1 within 3 s, or if the download takes more than $2 seconds. By itself, Nix would try for minutes.

first=$1 limit=$2
set -- --realise --ignore-unknown --option download-attempts 1 --option connect-timeout 5 --option stalled-download-timeout 15
said=$(timeout -s KILL 3 nix-store --dry-run "$first" "$@" 2>&1 </dev/null)
case $?:$said in 137:* | *'unable to download'*) exit 3 ;; esac
timeout -s KILL "$limit" xargs -r -n 500 nix-store "$@" --keep-going >/dev/null
code=$?
[ "$code" != 137 ] || exit 3
exit "$code"
