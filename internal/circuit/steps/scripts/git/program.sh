# Does all that needs git, in the working directory. $1 names one of the functions at the end. $commit is empty if the
# remote decides it.
#
# The step uses init and fetch instead of clone, so that the next run can continue after any interruption. The file
# .git/tf-hosts marks the checkouts that a step has changed, and has the last commit that it has checked out.
# .git/tf-hosts.running marks a change that has not ended. While git writes files, it has the old and the new commit.
# Before the first checkout, the empty tree stands for the old commit.

set -e
umask 022
verb=$1 repo=$2 ref=${3:-HEAD} depth=$4 submodules=$5 key=$6 commit=$7 force=$8 dir=.git
in_submodule=
ignore=all
[ -z "$submodules" ] || ignore=untracked
stop() { printf '%s\n' "$1"; exit 1; }
command -v git >/dev/null || stop "git is not installed on the host; install it in an earlier step"
[ -z "$key" ] || [ -r "$key" ] || stop "key_file: $key does not exist, or cannot be read"
# A pass can be started by a hook of git, which sets these.
unset GIT_WORK_TREE GIT_INDEX_FILE GIT_OBJECT_DIRECTORY GIT_ALTERNATE_OBJECT_DIRECTORIES GIT_QUARANTINE_PATH
export LC_ALL=C GIT_TERMINAL_PROMPT=0 GIT_ASKPASS= GCM_INTERACTIVE=never GIT_OPTIONAL_LOCKS=0 TF_HOSTS_KEY="$key"
export GIT_SSH_COMMAND="ssh -o BatchMode=yes -o ConnectTimeout=20 -o ServerAliveInterval=15${key:+ -o IdentitiesOnly=yes -i \"\$TF_HOSTS_KEY\"}"
# Without --git-dir, git would use the repository of a directory further up.
git() { command git --git-dir="$dir" -c core.hooksPath=/dev/null -c core.fsmonitor= -c gc.autoDetach=false -c submodule.recurse=false "$@"; }
has() { git cat-file -e "$commit^{commit}" 2>/dev/null; }
is_whole() { [ -n "$depth" ] || [ ! -e .git/shallow ]; }
# ask sets $commit. ls-remote also lists names that only end with a pattern, and the commit of an annotated tag after
# the tag.
ask() {
	[ -z "$commit" ] || return 0
	refs=$(git ls-remote -- "$repo" "$ref" "$ref^{}" 2>&1) || {
		case $refs in
		*'Host key verification failed'*) refs="$refs; check the key of the server, and add it to /etc/ssh/ssh_known_hosts in an earlier step" ;;
		*'error in libcrypto'* | *'invalid format'*) refs="$refs; key_file must be a private key that ends with a newline" ;;
		*'Permission denied ('*) refs="$refs; steps do not get your SSH agent, so set key_file to a key on the host that can read the repository" ;;
		esac
		stop "reading $repo failed: $refs"
	}
	commit=$(printf '%s\n' "$refs" | awk -v ref="$ref" '
		{ sub(/\^[{][}]$/, "", $2) }
		$2 == ref "" || $2 == "refs/tags/" ref || $2 == "refs/heads/" ref { at[$2] = $1 }
		END { for (name in at) print at[name] }' | sort -u)
	case $commit in
	'') stop "$repo has no branch or tag $ref; a commit must be written in full" ;;
	*[!0-9a-f]*) stop "$ref is both a branch and a tag of $repo; write refs/heads/$ref or refs/tags/$ref" ;;
	esac
}
# resolve prints "missing" and the wanted commit.
resolve() {
	dir=/dev/null
	ask
	echo "missing $commit"
}
# look prints "occupied" if the directory has other files, or else "found", the wanted commit, the one that is checked out,
# and a word for each thing that is special.
look() {
	names=$(ls -A)
	if [ -L .git ] || [ ! -d .git ] || ! is=$(git rev-parse -q --verify HEAD 2>/dev/null); then
		[ -d .git ] && [ ! -L .git ] && own=.git || own=lost+found
		if [ ! -e .git/tf-hosts ] && printf %s "$names" | grep -qvxF -e "$own" -e lost+found; then echo occupied; else resolve; fi
		return
	fi
	words=
	[ -n "$repo" ] || commit=$is # an import without a configuration
	[ -e .git/tf-hosts ] || words=unmarked
	[ "$(git config remote.origin.url)" = "$repo" ] || words="$words other"
	is_whole && [ ! -e .git/tf-hosts.running ] || words="$words incomplete"
	if [ -n "$submodules" ]; then
		states=$(git submodule status --recursive) && ! printf %s "$states" | grep -q '^[-+U]' || words="$words incomplete"
	fi
	changes=$(git status --porcelain --untracked-files=no --ignore-submodules=$ignore) || [ -e .git/tf-hosts.running ]
	[ -z "$changes" ] || words="$words modified"
	ask
	echo "found $commit $is $words"
}
fetch() {
	mkdir -p .git
	[ ! -e .git/tf-hosts.running ] || find .git -type f -name '*.lock' -exec rm -f {} +
	touch .git/tf-hosts .git/tf-hosts.running
	[ ${#commit} != 64 ] || export GIT_DEFAULT_HASH=sha256
	git rev-parse -q --verify HEAD >/dev/null 2>&1 || git init -q
	git config remote.origin.url "$repo"
	git config remote.origin.fetch >/dev/null || git config remote.origin.fetch '+refs/heads/*:refs/remotes/origin/*'
	set -- fetch -q --no-recurse-submodules
	if ! is_whole; then git "$@" --tags --force --prune --unshallow origin
	elif has; then return
	elif [ -z "$depth" ]; then git "$@" --tags --force --prune origin
	else git "$@" --no-tags --depth="$depth" origin "$ref" || : # the next fetch fails, too, unless only the name is gone
	fi
	# The branch can have moved since the plan.
	has || git "$@" --no-tags ${depth:+"--depth=$depth"} origin "$commit" || stop "$repo did not send the commit $commit"
}
changed() { git -c core.quotePath=off diff --name-only --no-renames --ignore-submodules="$ignore" "$@" --; }
empty_tree() { git hash-object -t tree /dev/null; }
current() { git rev-parse -q --verify HEAD || empty_tree; }
# remove_added removes the files that the commit $2 has, and $1 does not. git follows no link when it does that. The lists go
# through a file, because a pipe would hide a failure.
remove_added() {
	git read-tree "$2" 2>/dev/null || return 0 # git has written nothing of a commit with a path such as ../a
	git ls-tree -r -z --name-only "$1" >"$list" || return
	if [ -n "$in_submodule" ]; then # conflicts has not looked here, so a file with another content can belong to the host
		git update-index -q --refresh && git diff-files -z --name-only >>"$list" || return
	fi
	git update-index -z --force-remove --stdin <"$list" && git read-tree --reset -u "$(empty_tree)"
}
restore_paths() { git diff-tree -r -z --name-only --diff-filter=DMT "$@" >"$list" && git checkout-index -f -z --stdin <"$list"; }
# restore_files gives the files that the commit $2 changes their content of $1, and leaves those that still have it. It uses an
# index of its own, because a killed git leaves the real one locked, and the disk can be full.
restore_files() (
	scratch=$(mktemp -d -p /dev/shm 2>/dev/null || mktemp -d) || exit
	trap 'rm -rf "$scratch"' EXIT
	export GIT_INDEX_FILE="$scratch/index"
	list=$scratch/list
	remove_added "$1" "$2" || exit
	git read-tree "$1" || exit
	restore_paths "$1" "$2" -- .gitattributes '*/.gitattributes' || exit # these choose the filters for the other files
	git update-index -q --refresh || exit
	restore_paths "$1" "$2" --
)
list_submodules() { git ls-tree -r -z "$1" | tr '\n\0' '?\n' | grep '^160000 '; }
undo_submodules() {
	list_submodules "$2" | while read -r _ _ wanted path; do
		undo_submodule "$path" "$(git rev-parse -q --verify "$1:$path")" "$wanted" || exit
	done
}
# reconnect_submodules gives the submodules of the commit $1 their repositories back, if a checkout has moved those to other paths.
reconnect_submodules() {
	list_submodules "$1" | while read -r _ _ was path; do
		(
			place=$(pwd -P)/$path
			[ -f "$place/.git" ] && cd -P "$place" && [ "$PWD" = "$place" ] || exit 0
			[ "$(git rev-parse --show-toplevel 2>/dev/null)" != "$place" ] || exit 0
			git --work-tree=. config core.worktree "$place" && git update-ref --no-deref HEAD "$was" && git reset -q
		) || exit
	done
}
# undo takes back a checkout of the commit $2 over $1, however far it has come. It keeps the edits of other files.
undo() (
	failed=
	[ -z "$submodules" ] || undo_submodules "$1" "$2" || failed=y
	[ -z "$submodules" ] || reconnect_submodules "$1" || failed=y
	restore_files "$1" "$2" && [ -z "$failed" ] || exit
	git read-tree --reset "$1" && git update-index -q --refresh || exit
	case $1 in
	"$(current)") ;;
	"$(empty_tree)") git symbolic-ref HEAD refs/heads/unborn ;;
	*) git update-ref --no-deref HEAD "$1" ;;
	esac
)
# undo_submodule takes back a checkout of the commit $3 over $2 in the directory $1.
undo_submodule() (
	in_submodule=y
	place=$(pwd -P)/$1
	[ -f "$place/.git" ] && cd -P "$place" && [ "$PWD" = "$place" ] || exit 0
	if [ -e "$(git rev-parse --git-dir)/index" ] && git cat-file -e "$2^{commit}" 2>/dev/null; then
		[ "$2" = "$3" ] || undo "$2" "$(git rev-parse -q --verify "$3^{commit}" || echo "$2")"
	else # it is new; without .git, the next update writes all of its files
		undo "$(empty_tree)" "$(git rev-parse -q --verify "$3^{commit}" || empty_tree)" && rm .git
	fi
)
# undo_interrupted takes back the checkout of an earlier run, unless somebody has checked out another commit since.
undo_interrupted() {
	read -r old new <.git/tf-hosts.running || return 0
	case $(current) in
	"$old" | "$new") undo "$old" "$new" || [ -n "$force" ] || stop "the files of the commit $old cannot be restored; force = true continues without them" ;;
	esac
	: >.git/tf-hosts.running
}
# conflicts prints the files that $commit changes and that have edits, and the untracked ones that it adds. A submodule
# counts as one file.
conflicts() {
	{ changed HEAD "$commit" && changed --diff-filter=d HEAD; } | sort | uniq -d
	changed --diff-filter=A HEAD "$commit" | while IFS= read -r name; do
		[ ! -f "$name" ] && [ ! -L "$name" ] || printf '%s\n' "$name"
	done
}
# give_up ends a change that has left all files as they were.
give_up() {
	rm .git/tf-hosts.running
	stop "$1"
}
refuse() { give_up "$1; unless another step writes it, force = true discards that"; }
# dry_run produces the files that $commit changes, and writes none. A checkout deletes each file before it runs the filter, such
# as Git LFS, and a broken filter could not restore the file either.
dry_run() {
	git diff-tree -r -z --name-only --diff-filter=AMT HEAD "$commit" |
		xargs -0r env git --git-dir=.git --literal-pathspecs -c core.fsmonitor= archive "$commit" -- >/dev/null
}
# prepare refuses a checkout that would lose something.
prepare() {
	undo_interrupted
	git rev-parse -q --verify HEAD >/dev/null || return 0
	dry_run || give_up "the commit $commit cannot be checked out; no file was changed"
	[ -z "$force" ] || return 0
	# shellcheck disable=SC2046 # no commit, or one
	own=$(git rev-list --ignore-missing --max-count=1 HEAD --not --remotes --tags --branches "$commit" $(cat .git/tf-hosts) --)
	[ -z "$own" ] || refuse "the checkout has the commit $own, which was made on the host; push it, or put it on a branch"
	names=$(conflicts | sort -u | head -n 10 | tr '\n' ' ')
	[ -z "$names" ] || refuse "the commit $commit would overwrite what the host has in ${names% }; move it away, or let a step write to another path"
}
# write is "git checkout", which can exit with 0 although the disk is full. It sets $said.
write() {
	said=$(git checkout -q --detach --no-overwrite-ignore ${force:+--force} "$commit" -- 2>&1) && ! printf '%s\n' "$said" | grep -q '^error: '
}
update_submodules() {
	git submodule -q sync --recursive &&
		git submodule -q update --init --recursive ${force:+--force} --checkout ${depth:+"--depth=$depth"}
}
roll_back() {
	undo "$old" "$commit" || stop "${said:-git was killed}; the next apply finishes restoring the previous files"
	give_up "${said:-git was killed}; the previous files were restored"
}
checkout() {
	old=$(current)
	[ "$old" != "$(empty_tree)" ] || force=y
	echo "$old $commit" >.git/tf-hosts.running
	if ! write; then
		case $said in *Aborting*) give_up "$said" ;; esac # git has refused to overwrite something
		roll_back
	fi
	[ -z "$submodules" ] || said=$(update_submodules 2>&1) || roll_back
	echo "$commit" >.git/tf-hosts
	sync -f . 2>/dev/null || sync
	rm .git/tf-hosts.running
}
"$verb"
