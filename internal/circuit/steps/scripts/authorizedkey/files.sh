# Defines key_files, which finds the files where sshd looks for the keys of a user.

# sshd_settings prints the settings of sshd for the user $1, without those for certain clients.
sshd_settings() (
	command -v sshd >/dev/null || exit
	set -- -T -C "user=$1,host=invalid,addr=0.0.0.0,laddr=0.0.0.0,lport=22"
	sshd "$@" 2>/dev/null && exit
	# sshd insists on a host key, and only root can read the real ones.
	tmp=$(mktemp -d) || exit
	trap 'rm -rf "$tmp"' EXIT
	ssh-keygen -q -t ecdsa -N '' -f "$tmp/key" && sshd "$@" -h "$tmp/key" 2>&1
)
# sets_key_files reports whether a configuration file of sshd has a value of AuthorizedKeysFile that matches $1.
sets_key_files() { grep -qisE "^[[:space:]]*AuthorizedKeysFile$1" /etc/ssh/sshd_config /etc/ssh/sshd_config.d/*.conf; }
# key_files sets $files to the paths for the user $1, one on each line. They can contain wildcards. It returns 1 if the
# user does not exist, and 2 with the reason in $why if the paths are not known.
key_files() {
	local account settings
	why="looking up $1 failed; try getent passwd on the host"
	account=$(entry passwd "$1") || return
	if ! settings=$(sshd_settings "${account%%:*}"); then
		why="the files with SSH keys are not known, because sshd -T failed: $settings"
		! sets_key_files || return 2
		settings='authorizedkeysfile .ssh/authorized_keys .ssh/authorized_keys2'
	fi
	why="AuthorizedKeysFile of sshd has a path with a space, which sshd -T prints as two paths; rename it, or use a line step"
	! sets_key_files '[^"#]*("[^" ]*"[^"#]*)*"[^" ]* ' || return 2
	why="awk failed"
	files=$(printf '%s\n' "$account" "$settings" | awk '
		NR == 1 { split($0, f, ":"); token["u"] = f[1]; token["U"] = f[3]; token["h"] = f[6]; token["%"] = "%"; next }
		tolower($1) == "authorizedkeysfile" {
			for (i = 2; i <= NF; i++) {
				if (tolower($i) == "none") continue
				path = ""
				for (rest = $i; (n = index(rest, "%")) > 0; rest = substr(rest, n + 2))
					path = path substr(rest, 1, n - 1) token[substr(rest, n + 1, 1)]
				path = path rest
				if (substr(path, 1, 1) != "/") path = token["h"] "/" path
				print path
			}
		}') || return 2
}
