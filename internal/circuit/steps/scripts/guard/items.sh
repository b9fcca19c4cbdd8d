# Defines how the guard saves and restores each kind of thing. An entry is what was saved before one step. Its file
# "items" has a line "item KIND ARGUMENT..." for each thing, which calls the function PHASE_KIND, if there is one. That
# function keeps its data in $slot, and in files whose names begin with it. The phases are:
#
#   save      before the change
#   check     before the confirmation; if it fails, the host rolls back
#   forget    if the trial has had no watcher: removes the copy of a thing that was changed after the time $due
#   restore   in a rollback, for the newest entry first
#   stop      after that, once for each thing, with the oldest entry that has it
#   start     likewise
#   stamp     prints something that changes when a service loads its files
#   sum       prints something that changes with a file

# run_phase runs the phase $1 for the entries that follow, and fails if it has failed for an item.
run_phase() {
	phase=$1 seen= failed=
	shift
	for entry; do
		n=0
		# shellcheck disable=SC1091 # written by save
		[ ! -f "$entry/items" ] || . "$entry/items"
	done
	[ -z "$failed" ]
}
item() {
	n=$((n + 1)) kind=$1
	slot=$entry/$n
	shift
	command -v "${phase}_$kind" >/dev/null || return 0
	case $phase in check | stop | start)
		case $seen in *"|$kind $*|"*) return 0 ;; esac
		seen="$seen|$kind $*|"
		;;
	esac
	("${phase}_$kind" "$@") </dev/null 6>&- || {
		failed=y
		[ "$kind" != reload ] || set -- # a command line can contain a secret
		printf '%s\n' "failed: $phase $kind $*" >&2
	}
}
has_systemd() { [ -d /run/systemd/system ]; }
# limited runs a program that could otherwise keep a rollback from ending.
limited() { timeout 120 "$@"; }

# The file, link or directory $1. With $2, it is what the link $1 leads to. Of a directory, only the mode and the owner
# are saved. A path that is refused needs no copy, because no step changes it.
save_file() {
	[ -z "$2" ] || [ -L "$1" ] || return 0
	locate "$1" "$2" && code=0 || code=$?
	if [ "$code" = 2 ]; then return 0
	elif [ "$code" = 1 ] || ! exists "./$base"; then : >"$slot.none"
	elif [ -L "./$base" ]; then (readlink "./$base" && echo x) >"$slot.link"
	elif [ -d "./$base" ]; then stat -c '%u %g %a' "./$base" >"$slot.directory"
	elif [ -f "./$base" ] && open_file; then cp -p /proc/self/fd/8 "$slot"
	fi
}
restore_file() {
	if [ -e "$slot.none" ]; then
		locate_or_fail "$1" "$2" || return 0
		if [ -L "./$base" ] || [ ! -d "./$base" ]; then rm -f "./$base"; else rmdir "./$base" 2>/dev/null || :; fi
	elif [ -e "$slot.link" ]; then
		locate_or_create "$1"
		link=$(cat "$slot.link")
		[ "$(readlink "./$base" && echo x)" = "$link" ] || relink "${link%?x}"
	elif [ -e "$slot.directory" ]; then
		locate_or_create "$1" "$2"
		exists "./$base" || mkdir "./$base"
		inside || fail "$why"
		read -r owner group mode <"$slot.directory"
		mode=00$mode
		attributes .
	elif [ -e "$slot" ]; then
		locate_or_create "$1" "$2"
		open_old
		[ -z "$old" ] || [ "$(identify "$old")" != "$(identify "$slot")" ] || return 0
		case ${old:+$1} in /etc/passwd | /etc/shadow | /etc/group) # packages may have added accounts since
			added=$(awk -F: 'NR == FNR { had[$1]; next } NF > 3 && !($1 in had)' "$slot" "$old")
			[ -z "$added" ] || printf '%s\n' "$added" >>"$slot"
			;;
		esac
		(open_new && cp -p "$slot" "$new" && relabel "$new" "$at/$base" && replace) 2>/dev/null && return
		# A full disk has no room for a copy, and a bind mount cannot be replaced.
		ln -f "$slot" "./$base" 2>/dev/null && relabel "$slot" "$at/$base" || { [ -n "$old" ] && cp -p "$slot" "$old"; }
	fi
}
forget_file() {
	locate "$1" "$2" && exists "./$base" && [ ! -d "./$base" ] && [ "$(stat -c %Y "./$base")" -gt "$due" ] || return 0
	[ -e "$slot" ] || [ -e "$slot.none" ] || [ -e "$slot.link" ] || return 0
	rm -f "$slot" "$slot.none" "$slot.link"
	echo "keeping $1, which was changed after the deadline" >>"$guard/$trial.log"
}
identify() { stat -L -c '%u %g %a' "$1" && sha256sum <"$1"; }
sum_file() { if [ -f "$1" ]; then identify "$1"; else echo none; fi; }
receipt() { :; } # relink calls it

# The receipt and the backups of the step whose key is $1.
save_receipt() {
	for dir in receipts backup; do
		for file in "$state_dir/$dir/$1"*; do
			[ ! -f "$file" ] || cp -p "$file" "$slot.$dir.${file##*/}" || return
		done
	done
}
restore_receipt() {
	for dir in receipts backup; do
		rm -f "$state_dir/$dir/$1"*
		for file in "$slot.$dir".*; do
			[ ! -f "$file" ] || ln "$file" "$state_dir/$dir/${file#"$slot.$dir".}" || return
		done
	done
}

# Whether the unit $1 runs, is enabled and is masked. A unit that was running is restarted, so that it loads the old files.
ctl() { limited systemctl --no-ask-password --quiet "$@"; }
save_unit() { ! has_systemd || ctl show -p ActiveState,UnitFileState,StateChangeTimestampMonotonic -- "$1" >"$slot"; }
was() { grep -Eqx "$1" "$slot" 2>/dev/null; }
was_running() { was 'ActiveState=(active|activating|reloading|refreshing)'; }
stop_unit() {
	has_systemd || return 0
	is=$(ctl show -p UnitFileState -- "$1")
	if ! was "$is"; then
		[ "$is" != UnitFileState=masked ] || ctl unmask -- "$1" || return
		if was UnitFileState=enabled; then ctl enable -- "$1"
		elif was UnitFileState=disabled; then ctl disable -- "$1"
		elif was UnitFileState=masked; then ctl mask -- "$1"
		fi || return
	fi
	was_running || ! ctl is-active -- "$1" || ctl stop -- "$1"
}
start_unit() {
	was_running || return 0
	has_files "$1" || ! was "$(ctl show -p StateChangeTimestampMonotonic -- "$1")" || ! ctl is-active -- "$1" || return 0
	case $1 in ssh.* | sshd.*) # a restart would end a running sshd if a command has broken its configuration
		[ ! -e /run/sshd.pid ] || { mkdir -p /run/sshd && sshd -t; } || return
		;;
	esac
	case $1 in *.socket) ctl stop -- "${1%.*}.service" ;; esac # systemd refuses to open the socket of a running service
	ctl reset-failed -- "$1" 2>/dev/null
	ctl restart -- "$1" || { end_lost_sshd "$1" && ctl restart -- "$1"; }
}
# Enabling ssh.service adds the alias sshd.service. systemd 257 then sometimes takes the running service for stopped, and
# cannot start it while the old process has the port. Before that start has failed, ending the process would crash systemd.
end_lost_sshd() {
	real=$(ctl show -p Id -- "$1") # $1 can be the alias
	{ read -r lost </run/sshd.pid; } 2>/dev/null && grep -qs "/${real#Id=}\$" "/proc/$lost/cgroup" && [ "$(ctl show -p MainPID -- "$1")" = MainPID=0 ] || return
	kill "$lost" && limited sh -c "while kill -0 $lost 2>/dev/null; do sleep 1; done"
}
has_files() {
	for items in "${entry%/*}"/*/items; do ! grep -qxF "item unit $1" "$items" || ! grep -q '^item file' "$items" || return 0; done
	return 1
}
stamp_unit() {
	case $1 in ssh.* | sshd.*) [ ! -e /run/sshd.pid ] || return 0 ;; esac
	! has_systemd || ctl show -p InvocationID,StateChangeTimestampMonotonic -- "$1"
}

# sshd, which must still be able to start: a running one hides that until the next boot. sshd writes its PID file
# whenever it has loaded the configuration. With $1, the file only takes effect in a restart.
sshd_has() { has_systemd && ctl show -p "${1%=*}" ssh.service sshd.service ssh.socket sshd.socket | grep -qx "$1"; }
save_sshd() {
	! sshd -t 2>/dev/null || : >"$slot"
	! sshd_has UnitFileState=enabled || : >"$slot.enabled"
}
check_sshd() {
	! has_systemd || sshd_has ActiveState=active || return 0 # another server has accepted the login
	[ ! -e "$slot.enabled" ] || sshd_has UnitFileState=enabled || fail "no unit of sshd is enabled any more"
	[ ! -e "$slot" ] || sshd -t
}
stamp_sshd() {
	if [ -n "$1" ] && has_systemd; then echo "sshd $(ctl show -p InvocationID ssh.service sshd.service ssh.socket sshd.socket)"
	else stat -c 'sshd %y' /run/sshd.pid 2>/dev/null || :
	fi
}
start_sshd() {
	! has_systemd && [ -e "$slot" ] || return 0
	sshd -t && { kill -HUP "$(cat /run/sshd.pid)" || "$(command -v sshd)" 7<&-; } 2>/dev/null
}

# The command line $1, which loads the first file of the entry. It may fail if there was no such file.
start_reload() { (login_environment && limited /bin/sh -c "$1") >/dev/null 2>&1 7<&- || [ -e "$entry/1.none" ]; }

# The network, which a command can change without its unit. With $1, netplan generates its configuration.
stamp_network() { { ip -o address | awk '{ print $2, $4 }' && ip -4 route; } 2>/dev/null | sha256sum; }
start_network() { [ -z "$1" ] || ! command -v netplan >/dev/null || limited netplan apply; }

# The rules of nftables in the kernel. Loading the old file would not remove the tables of the new one. nft cannot load
# all rules that iptables has made; then only the new tables are removed.
save_nft() { nft -s list ruleset >"$slot" 2>/dev/null || rm -f "$slot"; }
stamp_nft() { nft -s -t list ruleset 2>/dev/null | sha256sum; }
start_nft() {
	[ -e "$slot" ] && [ "$(nft -s list ruleset 2>/dev/null)" != "$(cat "$slot")" ] || return 0
	{ echo flush ruleset && cat "$slot"; } | nft -f - 2>/dev/null && return
	nft list tables | while read -r table; do grep -qF "$table {" "$slot" || nft "delete $table" || exit; done
}

# The filter rules of iptables in the kernel.
save_iptables() { for ip in ip ip6; do ${ip}tables -w -S >"$slot.$ip" 2>/dev/null || rm -f "$slot.$ip"; done; }
stamp_iptables() { { iptables -w -S && ip6tables -w -S; } 2>/dev/null | sha256sum; }
start_iptables() {
	for ip in ip ip6; do
		[ ! -e "$slot.$ip" ] || { echo '*filter' && cat "$slot.$ip" && echo COMMIT; } | ${ip}tables-restore -w || return
	done
}

# Whether ufw is on. Its rules are files. Turning it off opens the policies of iptables, which the host may have set itself.
save_ufw() { save_iptables; }
stamp_ufw() { stamp_iptables && sum_file /etc/ufw/user.rules && sum_file /etc/ufw/user6.rules; }
start_ufw() {
	if grep -qsx -- '-N ufw-user-input' "$slot.ip"; then
		limited ufw --force enable && limited ufw reload
	elif iptables -w -S ufw-user-input 2>/dev/null; then
		limited ufw disable || return
		for ip in ip ip6; do
			grep -s '^-P ' "$slot.$ip" | while read -r _ chain policy; do ${ip}tables -w -P "$chain" "$policy" || exit; done || return
		done
	fi >/dev/null
}

# The entry $1 of firewalld, such as service=ssh, in both of its configurations. $2 can be the option for a zone.
save_firewalld() {
	for where in --permanent ''; do
		firewall-cmd --quiet $where "--query-$1" ${2:+"$2"} 2>/dev/null
		case $? in 0) echo "add $where" ;; 1) echo "remove $where" ;; esac
	done >"$slot"
}
restore_firewalld() {
	while read -r how where; do
		limited firewall-cmd --quiet ${where:+"$where"} "--$how-$1" ${2:+"$2"} </dev/null || return
	done <"$slot"
}

# The kernel parameter $1.
save_sysctl() { [ ! -f "/proc/sys/$1" ] || ! value=$(cat "/proc/sys/$1" 2>/dev/null) || printf '%s\n' "$value" >"$slot"; }
restore_sysctl() { [ ! -e "$slot" ] || [ "$(cat "$slot")" = "$(cat "/proc/sys/$1")" ] || cat "$slot" >"/proc/sys/$1"; }

# The user $1. Restoring all of /etc/passwd would remove the users that packages have added in the meantime.
# The file password.NAME has the hash that the step has left; see user/change.sh. Any other hash is that of a person, and stays.
line_of() { name=$2 awk -F: '$1 == ENVIRON["name"]' "/etc/$1"; }
hash_of() { line_of shadow "$1" | cut -d: -f2; }
save_user() {
	hash_of "$1" >"$entry/password.$1" || return
	{
		line_of passwd "$1"
		line_of shadow "$1"
		name=$1 awk -F: 'index("," $4 ",", "," ENVIRON["name"] ",") { all = all comma $1; comma = "," } END { print all }' /etc/group
	} >"$slot"
}
restore_user() {
	{ IFS=: read -r name _ _ gid _ home shell && IFS=: read -r _ hash _ && read -r groups; } <"$slot" || return 0 # not a local user
	usermod -g "$gid" -G "$groups" -s "$shell" -- "$name" >/dev/null || return
	[ "$(line_of passwd "$name" | cut -d: -f6)" = "$home" ] || usermod -d "$home" -- "$name" || return
	if read -r left <"$entry/password.$name" && [ "$(hash_of "$name")" != "$left" ]; then return 0; fi
	[ "$(hash_of "$name")" = "$hash" ] || printf '%s:%s\n' "$name" "$hash" | chpasswd -e
}

# The group $1, with its members.
save_group() { line_of group "$1" >"$slot"; }
restore_group() {
	IFS=: read -r name _ gid members <"$slot" || return 0
	if [ -n "$(line_of group "$name")" ]; then groupmod -g "$gid" -- "$name"
	else groupadd -g "$gid" -- "$name" && gpasswd -M "$members" -- "$name"
	fi
}
