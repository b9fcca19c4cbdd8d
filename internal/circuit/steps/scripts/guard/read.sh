# Prints the trial that has not ended, and the rollbacks that no run has reported; see trial.sh.

for file in "$state_dir"/guard/*.armed "$state_dir"/guard/*.undoing "$state_dir"/guard/*.roll*; do
	[ -e "$file" ] && [ ! -e "${file%.*}.reported" ] || continue
	name=${file##*/}
	case $name in
	*.roll*) echo "ended ${name%.*}" && sed 's/^/log /' "${file%.*}.log" 2>/dev/null ;;
	*) echo "trial ${name%.*}" ;;
	esac
done
