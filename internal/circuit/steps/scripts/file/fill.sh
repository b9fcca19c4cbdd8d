# Defines fill, which copies the file $source on the host.

fill() {
	(
		locate "$source" f && [ -f "./$base" ] && open_file || fail "source_path cannot be read: ${why:-$source is not a regular file}"
		! stranger || fail "source_path: any user of the host could have created $source, because everybody can write to its directory; use a directory that only root can change"
		cat <&8 >&9
	) || exit
}
