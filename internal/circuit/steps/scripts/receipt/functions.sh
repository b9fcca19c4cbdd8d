# Functions for scripts that change the host. $backup is the file for what was there before the step, and $untouched is
# set until the first change of the step.

backup=${receipt:+$state_dir/backup/$receipt} receipt=${receipt:+$state_dir/receipts/$receipt}
untouched=untouched
if [ -z "$first" ] && [ -f "$receipt" ] && load_receipt "$receipt"; then untouched=$has_untouched; fi
# writable reports whether the login can write to the directory of the file $1, and creates the directory.
writable() { { [ -d "${1%/*}" ] || mkdir -p "${1%/*}" 2>/dev/null; } && [ -w "${1%/*}" ]; }
# receipt records the change, right before it becomes visible. If the disk is full, it ends the script. It does nothing for
# a step without a revision, or if the login cannot write there. It also deletes a backup that the step no longer needs.
receipt() {
	[ -z "$trial" ] || [ -e "$state_dir/guard/$trial.armed" ] || [ -e "$state_dir/guard/$trial.confirmed" ] ||
		fail "the change was not made, because the host has rolled back in the meantime"
	[ -n "$receipt" ] && [ -n "$revision" ] && writable "$receipt" || return 0
	[ "$1" = unchanged ] || untouched=
	printf '%s\n' "$revision" "$untouched" "$author" "$scopes" "$removal" "$receipt_title" >"$receipt.new" && mv -fT "$receipt.new" "$receipt" ||
		fail "the change was not made, because it could not be recorded in ${receipt%/*}; is the disk full?"
	[ -z "$restores" ] || return 0
	for one in "$backup" "$backup.link" "$backup.ours"; do [ ! -e "$one" ] || rm -f "$one"; done
}
# keeps reports whether the login can write to $backup.
keeps() {
	writable "$backup" && return
	[ -z "$restores" ] || fail "on_remove = \"restore\" needs a copy of what is there, and this login cannot write to $state_dir; set become = true"
	return 1
}
# saves reports whether the script has to write what is there now to $backup.
saves() { [ -n "$restores" ] && [ -n "$untouched" ] && [ ! -e "$backup" ] && keeps; }
# record_absence records that the target did not exist before the step. Only then does a removal delete a package or a
# user.
record_absence() {
	[ -n "$revision" ] || return 0
	mkdir -p "${backup%/*}"
	: >"$backup.none"
}
# leave ends a removal that has nothing to remove, and prints why. The step then leaves the state. A removal that is held
# back must use fail.
leave() { printf '%s\n' "$1" >&2; exit 94; }
# no_copy ends a restore that has no backup.
no_copy() {
	[ -z "$untouched" ] || leave "the step has never changed it"
	fail "there is no copy of the previous version; only a step that has on_remove = \"restore\" before its first change keeps one"
}
# remains is for a removal after which the target still exists. Its attribute $1 must then have the value $2.
remains() { printf 'tf-hosts:remains %s %s\n' "$1" "$2"; }
# verified ends a removal that has checked its own result, because a reading of the step cannot show it.
verified() { echo tf-hosts:verified; exit 0; }
