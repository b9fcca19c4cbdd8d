# The state server runs on the deployer, and two hosts serve TLS.
for app in app1 app2; do
	case $app in app1) host=$APP1_HOST ;; app2) host=$APP2_HOST ;; esac
	certificate "$app" "$host"
	put "$host" "$app.pem" /var/lib/tls/cert.pem
	put "$host" "$app-key.pem" /var/lib/tls/key.pem
	put "$host" users.json /etc/tf-hosts-users.json
done
own
apps() {
	node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_TLS"
	node prod.app2 "$APP2_HOST" "$APP2_KEY" "$APP2_TLS"
	setup "$OWN"
}
apps
run 0 apply
says err 'prod.app1: deployed'
says err 'prod.app2: deployed'
says out '"nixos_conf"'
runs "$APP1_HOST" "$APP1_TLS" 1
runs "$APP2_HOST" "$APP2_TLS" 1
run 0 state-pull
says out '"serial"'
run 0 state-list
says out 'terraform_data.nixos["prod.app1"]'
says out 'terraform_data.nixos["prod.app2"]'
run 0 plan -- -detailed-exitcode
run 0 apply --verbose
silent err 'prod.app1: connect'

# Each host uses its own certificate.
for app in app1 app2; do
	case $app in app1) host=$APP1_HOST other=app2 ;; app2) host=$APP2_HOST other=app1 ;; esac
	node tls.probe 192.0.2.1 '' "$APP1_TLS"
	setup "https://$host:8443/state/test/probe"
	sed -i 's|"retry_max"|"ca_file": "'"$app.pem"'", &|' tf-hosts.json
	run 0 state-pull
	sed -i "s|$app.pem|$other.pem|" tf-hosts.json
	run 1 state-pull
	says err 'signed by unknown authority'
done
