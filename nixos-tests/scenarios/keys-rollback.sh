# If a key changes together with the system, a rollback restores both, and the secrets that the key unlocks.
own
echo one >identity
withKeys "$APP1_SECRET_1"
run 0 apply
reads one
echo two >identity
withKeys "$APP1_SECRET_2" '"runner": {"health": [{"name": "never", "command": ["false"], "retries": 0}]}'
run 6 apply
says err 'prod.app1: rolled_back'
runs "$APP1_HOST" "$APP1_SECRET_1" 1
reads one
withKeys "$APP1_SECRET_2"
run 0 apply
runs "$APP1_HOST" "$APP1_SECRET_2" 2
reads two
# An identity that unlocks nothing is rolled back without a new system, too.
echo wrong >identity
run 6 apply
says err 'prod.app1: rolled_back'
says err 'no identity matches'
reads two
