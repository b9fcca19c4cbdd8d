# Writes the source of the repository to $1, and $key to $2. If apt cannot use the repository, both files get their old
# text.

source=$dnf_source
[ "$m" = dnf ] || source=$apt_source
text() { # of $1, or nothing
	locate_or_fail "$1" && [ ! -L "./$base" ] && [ -f "./$base" ] || return 0
	cat "./$base"
}
back() { # to the text $2 of the file $1
	if [ -n "$2" ]; then put "$1" "$2"; else drop "$1"; fi
}
[ "$m" = dnf ] || [ -n "$suites" ] || fail "suites is required with apt"
old_source=$(text "$1") old_key=$(text "$2")
receipt
put "$2" "$key"
put "$1" "$source"
[ "$m" = apt ] || exit 0
# Only this source is updated, and any problem with it is an error. The second command finds contradictions with others.
if said=$(fetch -o Dir::Etc::sourcelist="$1" -o Dir::Etc::sourceparts=- -o APT::Get::List-Cleanup=0 -o APT::Update::Error-Mode=any 2>&1) &&
	said=$(apt-get indextargets 2>&1 >/dev/null); then
	exit 0
fi
back "$1" "$old_source"
back "$2" "$old_key"
fail "apt cannot use the repository, so it was not added: $said"
