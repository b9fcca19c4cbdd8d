# Takes the lock of the host for the queue $queue. If another run than $run works in that queue or in $also, this ends the
# whole batch, and prints $busy and the process IDs of that run. lock.sh of package remote comes before this text.

# This directory is for a login without a home, and for a command that cleans up a full disk.
spare_lock_dir=/dev/shm/tf-hosts-running-$(id -u)
try_lock "$run" "$queue" "$queue" ${also:+"$also"}
case $? in
1) echo "$busy$holders" && exit 0 ;;
2) fail "the step was not started, because this login can write neither to $lock_dir nor to $spare_lock_dir" ;;
esac
