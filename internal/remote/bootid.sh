PATH=$PATH:/run/current-system/sw/bin:/usr/sbin:/usr/bin:/sbin:/bin
id=$(cat /proc/sys/kernel/random/boot_id) && [ -n "$id" ] || exit 1
start=$(sed 's/.*) //' /proc/1/stat 2>/dev/null | cut -d' ' -f20)
since=$(grep '^btime ' /proc/stat 2>/dev/null | cut -d' ' -f2)
echo "$id-$start-$since"
