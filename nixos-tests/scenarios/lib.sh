# shellcheck shell=sh
# Functions for the scenarios. A scenario is a POSIX sh script that runs on the machine that deploys. It runs with
# NixOS VMs (nixos-tests/stage.nix) and with the hosts of the Go tests (nix/scenario_test.go). Both set:
#
#   TF_HOSTS              the program
#   TOFU                  OpenTofu, if the closure of the program lacks it
#   WORK                  an empty directory
#   PORT                  a free port of this machine
#   KEY                   the private key for root on each host
#   STATE_HOST APP1_HOST APP2_HOST           IP addresses
#   STATE_KEY APP1_KEY APP2_KEY              their public host keys, or empty
#   STATE_1 APP1_1 APP1_2 APP1_SLOW APP1_CUT APP1_AUDIT APP1_OFFLINE APP1_TLS APP2_1 APP2_TLS
#   APP1_SECRET_1 APP1_SECRET_2 APP1_FAILING APP1_UNDECRYPTABLE APP1_IMMUTABLE                 systems in this machine's store
# They also provide ssh and openssl.
set -eu
cd "$WORK"
unset BOOTSTRAP TF_VERB TF_HTTP_ADDRESS DEPLOYMENT SSH_USER SSH_NODES SSH_AUTH_SOCK || true
export HOME="$WORK" BOOTSTRAP_STATE_DIR="$WORK/work" TF_HOSTS_SETUP="$WORK/tf-hosts.json"

fail() {
	echo "scenario: error: $*" >&2
	exit 1
}

# run CODE ARG...: runs tf-hosts, which must exit with CODE. Its output is in the files out and err.
run() {
	code=0
	want=$1
	shift
	"$TF_HOSTS" "$@" >out 2>err || code=$?
	echo "scenario: tf-hosts $*: exit $code" >&2
	if [ "$code" != "$want" ]; then
		cat out err >&2
		fail "tf-hosts $*: exit $code, want $want"
	fi
	if grep -q "$PASSWORD" out err; then fail "the password shows in the output"; fi
}

# says FILE TEXT, silent FILE TEXT: the output of the last run must contain the text, or must not.
says() {
	grep -qF -- "$2" "$1" || {
		cat "$1" >&2
		fail "$1 does not say: $2"
	}
}
silent() {
	if grep -qF -- "$2" "$1"; then
		cat "$1" >&2
		fail "$1 says: $2"
	fi
}

# feed HOST COMMAND: runs a command as root on a host. With "on", it gets no input.
feed() {
	ssh -q -i "$KEY" -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null "root@$1" "$2"
}
on() { feed "$@" </dev/null; }

# put HOST FILE PATH: copies a file that only root can read.
put() { feed "$1" "umask 077; mkdir -p '${3%/*}'; cat >'$3'" <"$2"; }

# runs HOST SYSTEM VERSION: the host must run this system and its service.
runs() {
	got=$(on "$1" 'readlink -f /run/current-system; readlink -f /nix/var/nix/profiles/system; cat /run/demo/version')
	[ "$got" = "$2
$2
$3" ] || fail "host $1: $got, want $2 twice and $3"
}

# node NAME HOST HOST_KEY SYSTEM [GROUP]: adds a node to the setup.
nodes=
node() {
	nodes="$nodes${nodes:+,} \"$1\": {\"host\": \"$2\", \"host_key\": \"$3\", \"nixos_conf\": \"$4\"${5:+, \"group\": \"$5\"}}"
}

# withKeys SYSTEM [MORE]: writes a setup with the node prod.app1, whose identity is in the file "identity".
withKeys() {
	nodes="\"prod.app1\": {\"host\": \"$APP1_HOST\", \"host_key\": \"$APP1_KEY\", \"nixos_conf\": \"$1\",
		\"keys\": {\"identity\": {\"file\": \"identity\", \"path\": \"/run/keys/identity\"}}}"
	setup "$OWN" "${2-}"
}

# reads IDENTITY: the host of prod.app1 must have the identity, and its service the secret.
reads() {
	got=$(on "$APP1_HOST" 'cat /run/keys/identity /run/secret /run/reader/secret; systemctl is-active reader.service') || :
	[ "$got" = "$1
decrypted with $1
decrypted with $1
active" ] || fail "the host has: $got, want the identity $1 and its secret"
}

# setup ADDRESS [MORE]: writes the setup with these nodes, and clears the list.
setup() {
	cat >tf-hosts.json <<-END
		{"version": 1, "nodes": {$nodes},
		 "ssh": {"username": "root", "key_file": "$KEY"},
		 "http_backend": {"address": "$1", "username": "fleet", "password_file": "password", "retry_max": 0}${2:+, $2}}
	END
	nodes=
}

PASSWORD=a-password-that-must-not-show
(umask 077 && echo "$PASSWORD" >password && echo "[{\"name\": \"fleet\", \"password\": \"$PASSWORD\"}]" >users.json)

# own: starts a state server on this machine. Its address is $OWN.
OWN=http://127.0.0.1:$PORT/state/test/fleet
server=
own() {
	"$TF_HOSTS" backend serve --dir states --init --users users.json --listen "127.0.0.1:$PORT" 2>server.log &
	server=$!
	trap 'kill "$server"' EXIT
	node test.probe 192.0.2.1 '' "$STATE_1"
	setup "${OWN%/*}/probe"
	code=5
	while [ "$code" = 5 ]; do # not reachable yet
		kill -0 "$server" || fail "the state server ended: $(cat server.log)"
		code=0
		"$TF_HOSTS" state-pull >probe.log 2>&1 || code=$?
	done
	[ "$code" = 0 ] || fail "$(cat probe.log)"
}

# certificate NAME HOST: creates NAME.pem and NAME-key.pem for an address.
certificate() {
	openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 1 -subj "/CN=$2" \
		-addext "subjectAltName=IP:$2" -keyout "$1-key.pem" -out "$1.pem" 2>openssl.log || fail "$(cat openssl.log)"
}

# self: uses the state server on the node prod.state. Its address is $SELF.
SELF=http://$STATE_HOST:8080/state/test/fleet
self='"self_backend": {"node": "prod.state", "port": 8080, "path": "/state/test/fleet", "scheme": "http"}'
selfServed() {
	put "$STATE_HOST" users.json /etc/tf-hosts-users.json
	node prod.state "$STATE_HOST" "$STATE_KEY" "$STATE_1"
	node prod.app1 "$APP1_HOST" "$APP1_KEY" "$1"
	setup "$SELF" "$self"
}
