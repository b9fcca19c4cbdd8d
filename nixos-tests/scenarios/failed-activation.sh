# A failed activation script is rolled back, also if a failed unit hides it in the exit code of the switch.
own
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_FAILING"
setup "$OWN" '"runner": {"on_degraded": "warn"}'
run 0 apply
says err 'backup.service'
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_UNDECRYPTABLE"
setup "$OWN" '"runner": {"on_degraded": "warn"}'
run 6 apply
says err 'prod.app1: rolled_back: the host rolled back'
says err ": the activation script failed in its snippet 'secrets'"
says err 'no identity matches'
runs "$APP1_HOST" "$APP1_FAILING" 1
