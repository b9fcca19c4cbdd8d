# These functions are the part of activate.sh that tries a system by booting it. entries.sh comes before this text.
#
# One record covers up to three boots:
#
#   the old boot     arm writes both entries (phase arm), and waits for the deployer's reboot (phase trial).
#   the trial        A timer reboots the host, unless the deployer logs in and starts resume (phase booted). From there on,
#                    the phases are those of a switch. A rollback is a reboot.
#   the fallback     The host starts the system that it had booted before, and settles the record by itself.
#
# Nothing is added to the systems. The timer and the unit that settles are on the kernel command line, as credentials for
# systemd-debug-generator(8). So the deadline also holds in an initrd with systemd.
#
# More keys of the record:
#
#   trial        seconds from the start of the kernel until resume; 0 if the system is not to be booted
#   fallback     the system that had booted; set as soon as there may be entries
#   home         the system that the host has after a rollback; see choose_home
#   trialloader  the boot loader that has the entries, and its paths
#   haskeys      true if the node has keys, whether or not they come with the activation
#   trialboot    the boot ID of the trial
#   why          why the host has left the trial

PROGRAM=/nix/var/tf-hosts-trial.sh # this script, for the unit that settles
BOOTED=/run/tf-hosts/booted        # disarms the timer; a stopped timer would start again with default.target

# unit prints the kernel parameter that adds the unit $1 with the other arguments as its lines.
unit() {
	printf 'systemd.set_credential_binary=systemd.extra-unit.%s:' "$1"
	shift
	printf '%s\n' '[Unit]' "$@" | base64 | tr -d '\n'
}

# trial_parameters make every failure a reboot. A counted entry must not mark itself as good.
trial_parameters() {
	set -- DefaultDependencies=no IgnoreOnIsolate=yes "ConditionPathExists=!$BOOTED"
	echo "tf-hosts.trial=$record panic=3 boot.panic_on_fail systemd.crash_action=reboot systemd.mask=systemd-bless-boot.service" \
		systemd.wants=tf-hosts-trial.timer rd.systemd.wants=tf-hosts-trial.timer \
		"$(unit tf-hosts-trial.timer "$@" '[Timer]' "OnBootSec=$trial" AccuracySec=1)" \
		"$(unit tf-hosts-trial.service "$@" SuccessAction=reboot-force)"
}

# fallback_parameters make the host settle the record without a deployer. systemd ignores them before version 256.
fallback_parameters() {
	echo systemd.wants=tf-hosts-settle.service \
		"$(unit tf-hosts-settle.service "ConditionPathExists=$COPY" '[Service]' Type=oneshot "ExecStart=-/bin/sh $PROGRAM wake $record")"
}

# may_try reports whether the pre-switch checks allow the trial. Switch inhibitors forbid only a switch, so the actions boot
# and dry-activate run all checks except those. If the checks fail, the usual path decides what that means.
may_try() {
	[ "$trial" -gt 0 ] || return
	[ "$rollback" = true ] || [ "$(profile)" = "$new" ] && return
	if find_checks "$boots"; then
		run_checks "$boots" boot
	elif inhibitors_differ; then
		stc "$boots" dry-activate "$limit"
	else
		stc "$boots" check "$check"
	fi
	among "$?" '0 100'
}

# choose_home prints the system that the host has after a failed trial. The host boots the fallback, which may be many
# deploys old. It then switches to the system that it ran, unless that one has a kernel or an initrd that never booted.
choose_home() {
	find_system "$olddefault" "$new"
	if [ "$base" = "$oldbase" ] && [ "$base" != "$new" ] && [ -z "$(differs_from_boot "$olddefault")" ]; then
		echo "$olddefault"
	elif [ "$oldbase" != "$new" ] && [ -z "$(differs_from_boot "$old")" ] && was_installed "$oldbase"; then
		echo "$old" # a deploy with the goal boot has replaced it as the default
	else
		echo "$fallback"
	fi
}

was_installed() {
	local link
	for link in "$P"-*-link; do unwrap "$link" && [ "$base" = "$1" ] && return; done
	return 1
}

# arm prepares the trial, and waits for the reboot. Nobody would confirm a later one, so it does not wait for long.
arm() {
	if ! find_entries || ! cancel_trial; then
		finish "not_started an earlier trial could not be cancelled"
		return
	fi
	note action switch && note runs "$boots" && note code 0 && note trialloader "$loader|$loader_file|$loader_entries"
	note fallback "$(readlink -f /run/booted-system)" && note home "$(choose_home)"
	if ! { ln -sfn "$fallback" "$ROOTS/fallback" && replace "$PROGRAM" <"$0" && put phase arm; }; then
		finish "not_started [unwritable] the record could not be written"
	elif ! write_fallback "$fallback" "$(fallback_parameters)" || [ "$(boot_default)" != "$fallback" ]; then
		finish "not_started the boot entry of $fallback could not be made the default"
	elif ! place_keys pending; then # the boot may need them, and so may the secrets of the initrd
		finish "not_started $key_error"
	elif ! write_trial "$boots" "$(trial_parameters)" || ! put phase trial; then
		finish "not_started the boot entry of the trial could not be written"
	else
		notify
		sleep "$guard"
		while stopping; do sleep 1; done
		finish "not_started nobody rebooted the host within $guard s"
	fi
}

# await_boot waits at most $1 seconds until systemd has reached its default target. Jobs that go on after that are for the watch.
await_boot() {
	local end state
	clock
	end=$((now + $1))
	until state=$(timeout 2 systemctl is-system-running --wait) || [ $? != 124 ]; do
		! systemctl --quiet is-active default.target || return 0
		before_end || return
	done
	among "$state" 'running degraded'
}

stop_timer() { mkdir -p "${BOOTED%/*}" && true >"$BOOTED"; }

# resume continues in the trial, after the deployer has logged in. If this unit is killed, settle leaves the trial.
resume() {
	[ "$phase" = trial ] && in_trial "$record" || return 0
	! is_superseded || { give_way; return; }
	stop_timer && note trialboot "$boot" || return
	[ ! -d "$D/keys" ] || note keys true
	put phase booted || { back "[unwritable] the record could not be written"; return; }
	unchecked=1
	if ! place_keys pending; then # first, because units may be waiting for them
		back "$key_error"
	elif ! complete_activation; then # and others for the secrets that the keys unlock
		back "${key_error:-$(ended "the activation" "$status")}"
	elif ! await_boot "$limit"; then
		back "$(ended "the boot" 124)"
	elif activated 0; then
		await_decision
	fi
}

# complete_activation activates the booted system again if its keys were not there at the boot, or if its activation script
# has failed there. A boot goes on after such a failure.
complete_activation() {
	if [ -n "$placed" ] || boot_errors || [ -n "$(activation_units failed)" ]; then
		switch_with_keys test
		among "$?" '0 4' && [ -z "$key_error" ]
	else
		keys_after_switch
	fi
}

# keep_trial makes the confirmed system the default before NixOS installs it, because the installer may first remove the
# kernel of the fallback. If there is no room for both copies of the new kernel, the installer needs it more.
keep_trial() {
	local hash
	find_entries && cancel_trial || return
	if [ "$(room)" -gt "$(size_of "$boots")" ]; then
		write_fallback "$boots" "$(fallback_parameters)"
	else
		hash=${boots#/nix/store/}
		rm -f "$files/${hash%%-*}"-*
	fi
}

# leave_trial reboots into the fallback. The old keys return first, because the old system may need them to boot.
leave_trial() { # $1 = reason
	[ -n "$why" ] || note why "$1"
	if [ "$phase" = boot ] || [ "$phase" = back-boot ]; then put phase back-boot; else put phase back; fi
	notify
	systemd-cat --identifier=tf-hosts <"$D/cause" # the reboot removes the log
	run_keys back
	restore_accounts
	# The firmware may already prefer a new boot loader, which is only half installed and does not have the fallback.
	[ "$phase $install" != 'back-boot 1' ] || { restore_profile && restore_default; }
	if find_entries && cancel_trial && { [ "$(boot_default)" = "$fallback" ] || write_fallback "$fallback" "$(fallback_parameters)"; }; then
		SYSTEMCTL_SKIP_AUTO_KEXEC=1 SYSTEMCTL_SKIP_AUTO_SOFT_REBOOT=1 systemctl --no-block reboot && sleep "$limit"
		systemctl --force reboot && sleep "$limit"
	fi
	finish "rollback_failed $why"
}

# return_home changes the record, so that back restores the system home. Only the system of the newest generation is sure to
# get a boot entry, whatever configurationLimit is.
return_home() {
	local previous
	if [ -z "$trialboot" ]; then
		previous=$(journalctl --boot=-1 --lines=1 --output=export --output-fields=_BOOT_ID 2>/dev/null | sed -n 's/^_BOOT_ID=//p')
		[ "$previous" = "$(echo "$oldboot" | tr -d -)" ] || note trialboot "$previous"
	fi
	case $why:$phase in
	:arm) note why "[restarted] the host restarted before the trial" ;;
	:trial) note why "the new system did not boot, or nobody could log in to it in time" ;;
	:*) note why "[restarted] the host restarted during the trial" ;;
	esac
	trial_journal >"$D/journal" 2>/dev/null
	restore_profile
	find_system "$home"
	note old "$home" && note oldbase "$base"
	if [ "$olddefault" != "$home" ] || [ "$(profile)" != "$oldbase" ]; then
		nix-env -p "$P" --set "$oldbase" || return
		note oldgen "$(readlink "$P")" && note olddefault "$home" && put phase back-boot
	fi
}

# prepare_home waits for what the way from the fallback to home needs: the keys that the reboot has removed, and the end of the
# boot. A service that waits for its key would block the switch, and the installer reads the secrets of the initrd.
prepare_home() {
	local end
	if [ "$haskeys" = true ] && run_keys back && run_keys end; then
		true >"$D/keyless" && notify
		clock
		end=$((now + wait))
		while [ ! -e "$D/keys/list" ] && before_end; do sleep 1; done
		[ ! -e "$D/keys/list" ] || { note keys true && place_keys pending && returned=${placed:+yes}; }
	fi
	if [ "$(cur)" != "$home" ] || [ -n "$returned" ]; then await_boot "$wait"; fi
}

# trial_journal prints the warnings of the trial, or else its last lines. Then follows the cause of its rollback.
trial_journal() {
	[ -n "$trialboot" ] || return 0
	set -- --boot="$(echo "$trialboot" | tr -d -)" --quiet --no-pager --no-hostname --output=short-monotonic
	journalctl "$@" --priority=warning --lines=15 | grep . || journalctl "$@" --lines=10
	journalctl "$@" --identifier=tf-hosts --lines=20
}

# end_trial removes the entries. After a failed rollback, the fallback stays the default until NixOS has installed another.
end_trial() { # $1 = the first word of the result
	[ "$1" != superseded ] || has_other_profile || set -- rollback_failed # the installed default may be the system that did not boot
	if [ "$1" = rollback_failed ] || { [ "$1 $olddefault" = "not_started $fallback" ] && find_entries && [ "$(installed_default)" != "$fallback" ]; }; then
		find_entries && cancel_trial
	elif find_entries && remove_entries; then
		rm -f "$PROGRAM" "$ROOTS/fallback"
	else
		echo "the boot entries of the trial could not be removed"
	fi
}
