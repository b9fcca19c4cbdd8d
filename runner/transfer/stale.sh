# Kills the Nix that a deployer left behind when it vanished. It holds the lock of a store path until the old TCP
# connection dies, a quarter of an hour later. One that reads anything within 10 s is alive. SIGTERM would release the
# lock, but leave the process running.
#
# $1 = the name of the copy that waits

read_so_far() { sed -n 's/^rchar: //p' "/proc/$1/io" 2>/dev/null; }
for file in /run/tf-hosts/copy/*; do
	pid=${file##*/}
	[ "$(cat "$file")" != "$1" ] && [ "$(cat "/proc/$pid/comm" 2>/dev/null)" = nix-store ] || continue
	before=$(read_so_far "$pid")
	sleep 10
	[ "$(read_so_far "$pid")" = "$before" ] || continue
	kill -9 "$pid" && echo "$pid"
	rm -f "$file"
done
