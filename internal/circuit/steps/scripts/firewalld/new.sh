# Records that neither configuration had the entry. Only then does a removal of the step remove the entry: the one for
# SSH is usually from the distribution.

if [ -n "$revision" ] && ! eval "firewall-cmd --quiet $is" 2>/dev/null && ! eval "firewall-cmd --quiet --permanent $is" 2>/dev/null; then
	record_absence
fi
