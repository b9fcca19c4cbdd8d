# deployer_units prints the service that runs tf-hosts, and then all units that take this service with them when they stop.
# It prints nothing for a login session, which outlives a switch. $1 is the result of remote.Deployer.
deployer_units() {
	process=$(deployer_process "$1") || return 0
	unit=$(sed -En 's,^[0-9]+:(name=systemd)?:(/[^/]+[.]slice)*/([^/]+[.]service)(/.*)?$,\3,p' "$process/cgroup" | head -n 1)
	case $unit in
	'') return 0 ;;
	# Without pam_systemd, sessions stay in the unit of the SSH server.
	ssh.service | sshd.service | dropbear.service) [ "$(systemctl show --property=KillMode --value "$unit")" != process ] || return 0 ;;
	esac
	all=$unit
	set -- "$unit"
	while [ $# != 0 ]; do
		needed=$(systemctl show --property=Requires,Requisite,BindsTo,PartOf,StopPropagatedFrom --value -- "$@") || return
		set --
		# systemctl quotes names with a backslash.
		for unit in $(printf '%s\n' "$needed" | sed 's/"//g; s/\\\\/\\/g'); do
			case " $all " in *" $unit "*) continue ;; esac
			all="$all $unit"
			set -- "$@" "$unit"
		done
	done
	printf '%s\n' "$all"
}
