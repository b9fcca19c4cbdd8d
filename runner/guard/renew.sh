# Makes the deadline of an activation begin again; see await_decision in activate.sh. records.sh comes before this text.
#
# $1 = the name of the record

read -r now _ </proc/uptime
echo "${now%.*}" >"$RECORDS$1/renewed"
