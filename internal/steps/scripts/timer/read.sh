# Prints the two units of the timer $1, its properties, and the settings of drop-ins with their files after "set".

look() {
	command -v systemctl >/dev/null || { echo "r the host does not run systemd"; return; }
	content "/etc/systemd/system/$1.service"
	content "/etc/systemd/system/$1.timer"
	systemctl show -p ActiveState,UnitFileState -- "$1.timer" || unreadable "systemctl did not print the state of $1.timer"
	for file in $(systemctl show -p DropInPaths -- "$1.service" "$1.timer" | sed -n 's/^DropInPaths=//p'); do
		sed -n "s|^[[:space:]]*\([A-Za-z]*\)[[:space:]]*=.*|set \1 $file|p" "$file" || unreadable "$file cannot be read by this login"
	done
}
