# Prints 0 if the unit $1 has failed, and 1 otherwise. A daemon-reload has no unit.

look() {
	[ "$1" != .service ] || { echo 1; return; }
	case $(systemctl show -p ActiveState -- "$1") in
	*=failed) echo 0 ;;
	*=?*) echo 1 ;;
	*) unreadable "systemctl did not print the state of $1" ;;
	esac
}
