# A plan changes nothing.
selfServed "$APP1_1"
TF_VERB=plan BOOTSTRAP=1 run 2
run 5 plan
[ "$(find work -name 'terraform.tfstate*' | wc -l)" = 0 ] || fail "a plan began a bootstrap"
BOOTSTRAP=1 run 0 apply
selfServed "$APP1_2"
versions=$(on "$STATE_HOST" 'ls /var/lib/private/tf-hosts-states/test/fleet/versions')
TF_VERB=plan run 0 --verbose
says out 'terraform_data.nixos["prod.app1"] must be replaced'
silent out 'terraform_data.nixos["prod.state"] must be replaced'
run 2 plan -- -detailed-exitcode
runs "$APP1_HOST" "$APP1_1" 1
[ "$(on "$STATE_HOST" 'ls /var/lib/private/tf-hosts-states/test/fleet/versions')" = "$versions" ] || fail "a plan wrote a state"
run 0 apply -lock-timeout=0s # nothing is locked
runs "$APP1_HOST" "$APP1_2" 2
