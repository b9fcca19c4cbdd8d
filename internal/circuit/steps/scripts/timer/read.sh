# Prints the two units of the timer $1, its properties, and the settings of drop-ins with their files after "set".

look() {
	command -v systemctl >/dev/null || { echo "r the host does not run systemd"; return; }
	content "/etc/systemd/system/$1.service"
	content "/etc/systemd/system/$1.timer"
	systemctl show -p ActiveState,UnitFileState -- "$1.timer" || unreadable "systemctl did not print the state of $1.timer"
	files=$(systemctl show -p FragmentPath,DropInPaths -- "$1.service" "$1.timer") || unreadable "systemctl did not print the files of $1.service"
	printf '%s\n' "$files"
	for file in $(printf '%s\n' "$files" | sed -n 's/^DropInPaths=//p'); do
		sed -n "s|^[[:space:]]*\([A-Za-z]*\)[[:space:]]*=.*|set \1 $file|p" "$file" || unreadable "$file cannot be read by this login"
	done
}
