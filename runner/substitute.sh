# Downloads those of the paths on stdin that the binary caches of the host have. It exits with 3 if a cache does not answer a question about
# the path $1 within 3 s. By itself, Nix would try for minutes.

set -- "$1" --realise --ignore-unknown --option download-attempts 1
said=$(timeout -s KILL 3 nix-store --dry-run "$@" 2>&1 </dev/null)
case $?:$said in 137:* | *'unable to download'*) exit 3 ;; esac
shift
xargs -r -n 500 nix-store "$@" --keep-going >/dev/null
