# Records the SHA-256 of the hash that the user $name has in /etc/shadow, to detect later changes. Only root can read
# it.

mkdir -p "$state_dir/passwords"
hash=$(entry shadow "$name" | cut -d: -f2)
printf %s "${hash#!}" | sha256sum >"$state_dir/passwords/$name"
