# Defines how a receipt is read. It has five lines: the revision, "untouched" until the first change of the step, the Key
# of the step, its Scope and those of other steps with this target, and its on_remove.

# load_receipt sets a variable for each line of the receipt $1. They are empty if there is none. It fails if the receipt
# cannot be read.
# shellcheck disable=SC2034 # no script needs all lines
load_receipt() {
	has_revision= has_untouched= has_author= has_scopes= has_removal=
	! missing "$1" || return 0
	[ -f "$1" ] && [ -r "$1" ] || return
	{ read -r has_revision; read -r has_untouched; read -r has_author; read -r has_scopes; read -r has_removal; } <"$1" || :
}
# covered reports whether the receipt $1 has the scope $2.
covered() { load_receipt "$1" && case " $has_scopes " in *" $2 "*) ;; *) false ;; esac; }
