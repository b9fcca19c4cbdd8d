# install_program writes its input to activate.sh in the directory of the record.
install_program() {
	{ [ -d "$D" ] || mkdir -m 700 "$D"; } && cat >"$D/activate.$$" && mv "$D/activate.$$" "$D/activate.sh"
}

# launch runs "activate.sh $2" for the record $1 in a systemd unit whose input and output are not ours. The limits of the
# unit are a last resort: they leave time for the switch, the checks, "boot", and a rollback with two more switches.
#
# The unit is not ordered after any target. If somebody stops it, it rolls back, and that switch starts the targets. They would
# wait for the end of the stop.
launch() {
	systemd-run --quiet --collect --unit="tf-hosts-$1.service" --service-type=exec \
		--description="tf-hosts: activation $1" \
		-p DefaultDependencies=no -p Conflicts=shutdown.target -p Before=shutdown.target \
		-p StandardInput=null -p "StandardOutput=append:$D/log" -p StandardError=inherit \
		-p KillSignal=SIGKILL -p TimeoutStopSec=$((3 * limit + 120)) \
		-p RuntimeMaxSec=$((5 * limit + guard + checks + units + 2 * wait + 600)) \
		-p "ExecStopPost=/bin/sh $D/activate.sh settle $1" \
		/bin/sh "$D/activate.sh" "$2" "$1"
}
