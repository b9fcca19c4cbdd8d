roots=/nix/var/nix/gcroots/tf-hosts
[ -d "$roots" ] || mkdir -p "$roots" || exit 1
ln -sfn "$1" "$roots/copied" || exit 1
xargs -r -n 500 nix-store --check-validity --print-invalid
