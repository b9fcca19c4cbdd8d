# If a system breaks the network, the host rolls back.
own
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_1"
setup "$OWN"
run 0 apply
runs "$APP1_HOST" "$APP1_1" 1
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_CUT"
setup "$OWN" '"runner": {"limits": {"guard": 15, "connect": 5}}'
run 6 apply
says err 'prod.app1: rolled_back'
runs "$APP1_HOST" "$APP1_1" 1
# The node is tainted. A working system can be deployed.
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_2"
setup "$OWN"
run 0 apply
runs "$APP1_HOST" "$APP1_2" 2
# A rollback restores the passwords and users that the trial has removed. The health check fails only if they are gone.
on "$APP1_HOST" 'usermod --password by-hand root && useradd --password by-hand --groups audio ann'
accounts() { on "$APP1_HOST" 'grep -e ^root: -e ^ann: /etc/passwd /etc/shadow; id ann; stat -L -c "%U %G %a" /etc/shadow'; }
before=$(accounts)
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_IMMUTABLE"
setup "$OWN" '"runner": {"health": [{"name": "passwords", "command": ["grep", "-q", "by-hand", "/etc/shadow"], "retries": 0}]}'
run 6 apply
says err 'prod.app1: rolled_back: the host rolled back'
says err ': health check "passwords" failed'
runs "$APP1_HOST" "$APP1_2" 2
[ "$(accounts)" = "$before" ] || fail "the host has: $(accounts), want: $before"
[ -z "$(on "$APP1_HOST" 'find /nix/var /etc -name "tf-hosts-accounts*"')" ] || fail "copies of the passwords are left"
