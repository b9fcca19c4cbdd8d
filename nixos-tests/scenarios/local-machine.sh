# A normal user deploys the machine that she sits at, whose sshd is stopped. A failing health check rolls it back, even if she closes
# the terminal.
paths=$(nix-store --query --requisites "$TF_HOSTS" "$APP1_1" "$APP1_2")
# shellcheck disable=SC2086 # store paths have no spaces
nix-store --export $paths | feed "$APP1_HOST" 'nix-store --import >/dev/null'
[ -z "${TOFU-}" ] || feed "$APP1_HOST" 'cat >/tmp/tofu && chmod 755 /tmp/tofu' <"$TOFU"

# The session of this script outlives the sshd that has started it.
cat >inside.sh <<'END'
set -eu
fail() {
	cat /tmp/screen >&2
	echo "scenario: error: $*" >&2
	exit 1
}
await() {
	tries=0
	until "$@"; do
		[ $((tries += 1)) -lt 600 ] || fail "waited in vain for: $*"
		sleep 0.2
	done
}
for unit in ssh.socket sshd.socket ssh.service sshd.service; do
	mkdir -p "/run/systemd/system/$unit.d"
	printf '[Unit]\nConditionPathExists=/never\n' >"/run/systemd/system/$unit.d/off.conf"
done
systemctl daemon-reload
for unit in ssh.socket sshd.socket ssh.service sshd.service; do systemctl stop "$unit" 2>/dev/null || :; done
noSSH() { ! grep -q '^ *[0-9]*: [0-9A-F]*:0016 [0-9A-F:]* 0A ' /proc/net/tcp /proc/net/tcp6 || fail "sshd listens"; }
noSSH

useradd --create-home --password "$HASH" --groups "$(getent group wheel sudo | sed 's/:.*//;q')" ann
cd ~ann
# The host has no nixpkgs. So init only finds the name of the system, and the setup then gets the one that is built.
echo "{ \"$(uname -n)\" = { config = { }; options = { }; }; }" >system.nix
tofu=
[ ! -e /tmp/tofu ] || tofu=/tmp/tofu

# begin ARG...: runs tf-hosts as ann on a terminal, which shows /tmp/screen and whose keyboard is the descriptor 3.
mkfifo /tmp/keyboard
begin() {
	: >/tmp/screen
	setpriv --reuid ann --regid "$(id -g ann)" --init-groups env -i HOME="$PWD" USER=ann TERM=dumb SHELL=/bin/sh TF_HOSTS_TOFU="$tofu" \
		PATH="/run/wrappers/bin:$PATH" script -qec "exec $TF_HOSTS $*" /dev/null </tmp/keyboard >/tmp/screen 2>&1 &
	terminal=$!
	exec 3>/tmp/keyboard
}
typePassword() {
	await grep -q 'sudo password for ann\|tf-hosts: error' /tmp/screen
	grep -q 'sudo password for ann' /tmp/screen || fail "sudo has not asked"
	echo "$PASSWORD" >&3
}
end() {
	code=0
	wait "$terminal" || code=$?
	exec 3>&-
	[ "$code" = "$1" ] || fail "exit $code, want $1"
	[ "$(grep -c 'sudo password' /tmp/screen)" -le 1 ] || fail "sudo has asked more than once"
}
deploys() { # SYSTEM CHECK
	sed -i "s|\"nixos_conf\": .*|\"nixos_conf\": \"$1\", \"runner\": {\"health\": [{\"name\": \"it\", \"command\": [\"sh\", \"-c\", \"$2\"], \"retries\": 0, \"timeout\": 120}]},|" tf-hosts.json
}
runs() { [ "$(readlink -f /run/current-system /nix/var/nix/profiles/system | uniq) $(cat /run/demo/version 2>&1)" = "$1 $2" ]; }

begin init
end 0
grep -q '"local": true' tf-hosts.json || fail "init has not recognised this machine"
deploys "$APP1_1" true
begin apply
typePassword
end 0
grep -q '(this machine)' /tmp/screen || fail "the plan does not name this machine"
runs "$APP1_1" 1 || fail "the first system does not run"

for verb in plan status history apply; do
	begin "$verb"
	echo >&3 # ends a question, which there must not be
	end 0
	! grep -q 'sudo password' /tmp/screen || fail "$verb has asked for the password"
done

deploys "$APP1_2" false
begin apply
typePassword
end 6
grep -q rolled_back /tmp/screen && runs "$APP1_1" 1 || fail "the host has not rolled back"

deploys "$APP1_2" 'touch /run/checking; until [ -e /run/closed ]; do sleep 0.2; done; false'
begin apply
typePassword
await test -e /run/checking
[ "$(cat /run/demo/version)" = 2 ] || fail "the check does not run on the new system"
kill -KILL "$terminal"
touch /run/closed
await runs "$APP1_1" 1
hasEnded() { ! grep -qas "^$TF_HOSTS\|tf-hosts.apply" /proc/[0-9]*/cmdline; }
await hasEnded

deploys "$APP1_2" true
begin apply
typePassword
end 0
runs "$APP1_2" 2 || fail "the second system does not run"

boot=$(cut -d ' ' -f 22 /proc/1/stat)
begin apply --reboot --allow unguarded-reboot
end 6
[ "$(cut -d ' ' -f 22 /proc/1/stat)" = "$boot" ] || fail "the machine has rebooted"
noSSH
END
feed "$APP1_HOST" "cat >/tmp/inside.sh && TF_HOSTS=$TF_HOSTS APP1_1=$APP1_1 APP1_2=$APP1_2 PASSWORD=$PASSWORD \
	HASH='$(openssl passwd -6 "$PASSWORD")' sh /tmp/inside.sh" <inside.sh
