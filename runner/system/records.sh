# These functions are about the records of activations; see activate.sh in package guard.
#
# A switch may mount over any directory of the host, and may fill any disk. So a record is in memory, directly in /run. Its
# copy for the next boot is a file directly in /nix/var, which no system can hide without losing its own profile.
#
# Only root can read a record. Every login can read DEPLOYED, BROKEN, UNCHECKED, HISTORY and ACTIVATED, so that looking needs no sudo.
RECORDS=/run/tf-hosts-run. COPIES=/nix/var/tf-hosts-run.
DEPLOYED=/nix/var/tf-hosts-deployed # a line for each system that tf-hosts has activated
BROKEN=/nix/var/tf-hosts-broken # see read_broken in units.sh
UNCHECKED=/nix/var/tf-hosts-unchecked # see mark_unchecked there
HISTORY=/nix/var/tf-hosts-history # see package history
ACTIVATED=/run/tf-hosts.activated # "ok", or the system whose script has failed in our last switch; see script_has_failed
TRIALS=/nix/var/tf-hosts-keys. # see keys.sh in package keys
REACTIVATION=sysinit-reactivation.target # see activation_units

# load_record sets D to the directory of the record $1, COPY to its copy, and one variable for each of its keys. The last
# line of a key counts. It fails if there is no such record.
load_record() {
	D=$RECORDS$1 COPY=$COPIES$1
	new='' undo='' action='' inhibitor='' rollback='' run='' who='' deployer='' keys='' lacked='' replaced='' last_activation='' details='' install=''
	guard=90 limit=900 check=60 units=30 wait=600 checks=0 # for a copy that a power cut has emptied
	unattended='' runs='' boots='' oldbase='' trial=0 haskeys='' fallback='' home='' trialloader='' trialboot='' why=''
	old='' oldgen='' olddefault='' oldboot='' failed_before='' phase='' code='' verdict=''
	# shellcheck disable=SC2034 # for wait.sh
	kind='' unstarted=''
	if [ -e "$D/record" ]; then set -- "$D/record"; else set -- "$COPY"; fi
	[ -e "$1" ] || return
	while read -r key value; do
		case $key in '' | *[!a-z_]*) ;; *) eval "$key=\$value" ;; esac
	done <"$1"
	runs=${runs:-$new} boots=${boots:-$new} oldbase=${oldbase:-$old}
}

# has_other_profile reports whether somebody else has set the profile since the activation of the loaded record began.
# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
has_other_profile() {
	set -- /nix/var/nix/profiles/system
	[ -n "$oldboot" ] && [ -e "$1" ] && [ "$(readlink "$1")" != "$oldgen" ] || return
	case $phase in profile | switch | set | boot | committed | back | back-boot) [ ! "$1" -ef "$new" ] || return ;; esac
	for candidate in "$1" "$1"/specialisation/*; do [ ! "$candidate" -ef "$home" ] || return; done # see return_home
}

# is_undecided reports whether the activation $1 has no result yet. Without root, only the history shows that.
is_undecided() {
	if [ -e "$COPIES$1" ] && [ ! -r "$COPIES$1" ]; then
		! grep -aqs "^$1 [a-z]" "$HISTORY"
	else
		load_record "$1" && [ -z "$verdict" ]
	fi
}

# has_open_record reports whether an activation has begun to change the host, and has ended without a result. It changes nothing.
has_open_record() {
	for candidate in "$COPIES"*; do
		set -- "${candidate#"$COPIES"}"
		[ -e "$candidate" ] || continue
		if in_trial "$1" || alive "$1" || ! is_undecided "$1"; then continue; fi
		if [ -r "$candidate" ]; then [ -n "$phase" ]; else grep -aqs "^$1 " "$HISTORY"; fi && return
	done
	return 1
}

# mark_activation writes $1 to ACTIVATED.
mark_activation() { echo "$1" >"$ACTIVATED"; }

# read_activation sets last_activation to the line in ACTIVATED. It is empty until the first switch of a boot. If one of
# activation_units has failed, it is the running system.
read_activation() { # $1 = the running system, $2 = the facts of its units
	{ read -r last_activation <"$ACTIVATED"; } 2>/dev/null || last_activation=
	case $2 in *SubState=failed*) [ -z "$(activation_units failed)" ] || last_activation=$1 ;; esac
}

# activation_units prints the services that count as a part of the activation script, and are in one of the states $1. NixOS is moving that
# script into such units. Each follows the services that it wants and waits for: userborn needs the one in which sops-nix decrypts passwords.
activation_units() (
	property() { systemctl show --property="$1" --value -- "$2" </dev/null; }
	for required in $(property Requires "$REACTIVATION"); do
		case $required in *.service) ;; *) continue ;; esac
		earlier=" $(property After "$required") $required "
		for unit in $(property Wants "$required") "$required"; do
			case $unit:$earlier in *.service:*" $unit "*) ;; *) continue ;; esac
			case " $1 " in *" $(property ActiveState "$unit") "*) echo "$unit" ;; esac
		done
	done
)

# in_trial reports whether this boot is the trial boot of the record $1; see boot.sh in package guard.
in_trial() {
	{ read -r cmdline </proc/cmdline; } 2>/dev/null
	case " ${cmdline-} " in *" tf-hosts.trial=$1 "*) ;; *) return 1 ;; esac
}

# claim_record succeeds once for each record, and stores the ID of this process.
claim_record() { (set -C && echo "$$" >"$D/used") 2>/dev/null; }

# listen prepares for await, which then misses no call of notify. $1 names the listener.
listen() {
	listening=
	{ [ -p "$D/pipe.$1" ] || mkfifo "$D/pipe.$1"; } 2>/dev/null && command exec 7<>"$D/pipe.$1" && listening=yes
}

# await waits for notify, for at most $1 seconds. It may return earlier.
await() {
	{ [ -n "$listening" ] && timeout "$1" head -n 1 <&7; } >/dev/null 2>&1
	case $? in 0 | 124 | 143) ;; *) sleep 0.2 ;; esac
}

# notify wakes all listeners of the record. It does not block if they are gone.
notify() {
	for pipe in "$D"/pipe.*; do
		[ ! -p "$pipe" ] || echo 1<>"$pipe"
	done
}

# has_reader reports whether a deploy other than $1 is waiting for the activation. A waiting deploy regularly writes the
# current uptime into the record. It may stop for as long as a new login takes.
has_reader() {
	read -r now _ </proc/uptime
	for reader in "$D"/reader.*; do
		if [ ! -e "$reader" ] || [ "$reader" = "$D/reader.${1-}" ]; then continue; fi
		read -r seen <"$reader"
		seen=$((${now%.*} - ${seen:-0}))
		[ "$seen" -ge 0 ] && [ "$seen" -lt 10 ] && return 0
	done
	return 1
}

# alive reports whether the activation with the record $1 is running.
alive() {
	# If the cgroup of the unit has a process, there is no need to ask systemd.
	{ read -r _ <"/sys/fs/cgroup/system.slice/tf-hosts-$1.service/cgroup.procs"; } 2>/dev/null && return
	# systemctl prints nothing while systemd replaces itself.
	case $(systemctl is-active "tf-hosts-$1.service" 2>/dev/null) in inactive | failed | unknown) return 1 ;; esac
}
