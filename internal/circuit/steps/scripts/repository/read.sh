# Prints the package manager, the source of a repository, and its key.

m=auto
detect
look() {
	echo "$m"
	[ "$m" = apt ] || shift 2
	content "$1" '' 1048576
	content "$2" '' 1048576
}
