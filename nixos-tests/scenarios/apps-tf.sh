# Each group has its own graph.
own
groups() {
	node web.app1 "$APP1_HOST" "$APP1_KEY" "$1" web
	node mail.app2 "$APP2_HOST" "$APP2_KEY" "$APP2_1" mail
	setup "$OWN"
}
groups "$APP1_1"
run 2 all plan -- -detailed-exitcode
run 0 all apply
says out '"web"'
says out '"mail"'
runs "$APP1_HOST" "$APP1_1" 1
runs "$APP2_HOST" "$APP2_1" 1
run 0 all plan -- -detailed-exitcode
# A change in one group does not affect the other.
groups "$APP1_2"
run 2 all plan -- -detailed-exitcode
run 0 all apply --verbose
runs "$APP1_HOST" "$APP1_2" 2
silent err 'mail.app2: connect'
