# Prints the types of all ports, and then again those that were set on this host. semanage sorts by type, so a port can
# first have the type of the policy.

if ! selinuxenabled 2>/dev/null; then
	if [ -e /sys/fs/selinux/enforce ] && ! command -v selinuxenabled >/dev/null; then
		unreadable "the host has SELinux, but not selinuxenabled; install its package in an earlier step"
	fi
	echo off
	exit 0
fi
command -v semanage >/dev/null || { echo "r the host has SELinux, but not semanage; install policycoreutils-python-utils in an earlier step"; exit 0; }
semanage port --list --noheading && semanage port --list --locallist --noheading
