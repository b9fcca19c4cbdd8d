# Defines public, which prints one line about the file $1: "-" if nothing is there, "y" if every user of the host can read
# it, and otherwise "n". With $2, the line of content follows the "y".

public() (
	locate "$1" f || { if [ $? = 1 ]; then echo -; else echo n; fi; exit; }
	exists "./$base" || { echo -; exit; }
	[ -f "./$base" ] && open_file || { echo n; exit; }
	wanted=$2 up=. rest=$at/
	set -- /proc/self/fd/8
	while [ -n "$rest" ]; do
		set -- "$@" "$up"
		up=$up/.. rest=${rest#*/}
	done
	# The bits of the group or an ACL can exclude a user whom the bits for others would admit.
	modes=$(ls -ldnL "$@") || { echo n; exit; }
	while read -r mode _; do
		case $mode in
		*+) echo n; exit ;;
		-???r??r??* | d?????[xs]??[xt]*) ;;
		*) echo n; exit ;;
		esac
	done <<END
$modes
END
	if [ -n "$wanted" ]; then echo "y$(encoded 1048576)"; else echo y; fi
)
