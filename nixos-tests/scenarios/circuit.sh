# A circuit in the same graph as the nodes. One of its hosts is a node.
own
mkdir circuits
circuit() {
	cat >circuits/web.circuit.hcl <<-END
		circuit "web" {
		  hosts = {
		    app1 = { node = "prod.app1" }
		    app2 = "$APP2_HOST"
		  }
		  ssh {
		    user             = "root"
		    private_key_file = "$KEY"
		  }
		  step "settings" {
		    depends_on = [terraform_data.nixos]
		    notify     = ["restart"]
		    file {
		      path    = "/var/lib/demo.conf"
		      content = $1
		    }
		  }
		  handler "restart" {
		    service {
		      name   = "demo"
		      action = "restart"
		    }
		  }
		}
	END
	node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_1"
	node prod.app2 "$APP2_HOST" "$APP2_KEY" "$APP2_1"
	setup "$OWN" '"circuits": ["circuits"]'
}
# started HOST: prints a text that changes with each start of the service.
started() { on "$1" 'systemctl show --value -p InvocationID demo'; }

circuit '"one\n"'
run 0 circuit validate circuits
run 0 apply
says err 'prod.app1: deployed'
says err '! handler restart on app1: restart demo, because of settings'
runs "$APP1_HOST" "$APP1_1" 1
[ "$(on "$APP1_HOST" 'cat /var/lib/demo.conf')" = one ] || fail "the step was not done on app1"
[ "$(on "$APP2_HOST" 'cat /var/lib/demo.conf')" = one ] || fail "the step was not done on app2"
run 0 plan -- -detailed-exitcode
# A change on one host restarts the service only there, and deploys no node.
app1=$(started "$APP1_HOST")
app2=$(started "$APP2_HOST")
circuit 'host.key == "app1" ? "two\n" : "one\n"'
run 0 apply
says err 'prod.app1 (steps): deployed'
silent err 'prod.app1: deployed'
silent err 'prod.app2: deployed'
[ "$(started "$APP1_HOST")" != "$app1" ] || fail "the handler did not run on app1"
[ "$(started "$APP2_HOST")" = "$app2" ] || fail "the handler ran on app2"
run 0 plan -- -detailed-exitcode
