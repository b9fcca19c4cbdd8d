# Does all that needs git, in the working directory. $1 names one of the functions at the end. $commit is empty if the
# remote decides it.
#
# The step uses init and fetch instead of clone, so that the next run can continue after any interruption. The file
# .git/tf-hosts marks the checkouts that a step has changed, and has the last commit that it has checked out.
# .git/tf-hosts.running marks a change that has not ended. It has "first" if the directory was empty, or the commit whose
# files git is writing.

set -e
umask 022
verb=$1 repo=$2 ref=${3:-HEAD} depth=$4 submodules=$5 key=$6 commit=$7 force=$8 dir=.git
ignore=all
[ -z "$submodules" ] || ignore=untracked
stop() { printf '%s\n' "$1"; exit 1; }
command -v git >/dev/null || stop "git is not installed on the host; install it in an earlier step"
[ -z "$key" ] || [ -r "$key" ] || stop "key_file: $key does not exist, or cannot be read"
# A pass can be started by a hook of git, which sets these.
unset GIT_WORK_TREE GIT_INDEX_FILE GIT_OBJECT_DIRECTORY GIT_ALTERNATE_OBJECT_DIRECTORIES GIT_QUARANTINE_PATH
export GIT_TERMINAL_PROMPT=0 GIT_ASKPASS= GCM_INTERACTIVE=never GIT_OPTIONAL_LOCKS=0 TF_HOSTS_KEY="$key"
export GIT_SSH_COMMAND="ssh -o BatchMode=yes -o ConnectTimeout=20 -o ServerAliveInterval=15${key:+ -o IdentitiesOnly=yes -i \"\$TF_HOSTS_KEY\"}"
# Without --git-dir, git would use the repository of a directory further up.
git() { command git --git-dir="$dir" -c core.hooksPath=/dev/null -c core.fsmonitor= -c gc.autoDetach=false "$@"; }
has() { git cat-file -e "$commit^{commit}" 2>/dev/null; }
is_whole() { [ -n "$depth" ] || [ ! -e .git/shallow ]; }
# ask sets $commit. ls-remote also lists names that only end with a pattern, and the commit of an annotated tag after
# the tag.
ask() {
	[ -z "$commit" ] || return 0
	refs=$(git ls-remote -- "$repo" "$ref" "$ref^{}" 2>&1) || {
		case $refs in *'Host key verification failed'*) refs="$refs; check the key of the server, and add it to /etc/ssh/ssh_known_hosts in an earlier step" ;; esac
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
	git rev-parse -q --verify HEAD >/dev/null 2>&1 || { git init -q && echo first >.git/tf-hosts.running; }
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
# write is "git checkout", which can exit with 0 although the disk is full. It sets $said.
write() {
	said=$(LC_ALL=C git checkout -q --detach "$@" -- 2>&1) && ! printf '%s\n' "$said" | grep -q '^error: '
}
# switch checks out the commit $1, and keeps the edits of other files.
switch() {
	old=$(git rev-parse HEAD)
	echo "$1" >.git/tf-hosts.running
	write --no-overwrite-ignore "$1" || {
		case $said in
		*Aborting*) : >.git/tf-hosts.running ;; # it has refused, so there is nothing to resume
		*) git update-ref --no-deref HEAD "$old" || : ;;
		esac
		stop "${said:-git was killed}"
	}
	finish "$1"
}
finish() {
	echo "$1" >.git/tf-hosts
	: >.git/tf-hosts.running
}
# resume completes a switch to $1. The files that it changes had no edits, but may be half written.
resume() {
	changed -z HEAD "$1" | xargs -0 rm -f -- 2>/dev/null || : # a path can be a directory by now
	git read-tree HEAD
	git update-index -q --refresh || :
	switch "$1"
}
# conflicts prints the files that $commit changes and that have edits, and the untracked ones that it adds. A submodule
# counts as one file.
conflicts() {
	{ changed HEAD "$commit" && changed --diff-filter=d HEAD; } | sort | uniq -d
	changed --diff-filter=A HEAD "$commit" | while IFS= read -r name; do
		[ ! -f "$name" ] && [ ! -L "$name" ] || printf '%s\n' "$name"
	done
}
refuse() {
	rm .git/tf-hosts.running
	stop "$1; unless another step writes it, force = true discards that"
}
# prepare refuses a checkout that would lose something.
prepare() {
	begun=$(cat .git/tf-hosts.running)
	[ -z "$force" ] && [ "$begun" != first ] || return 0
	[ -z "$begun" ] || resume "$begun"
	# shellcheck disable=SC2046 # no commit, or one
	own=$(git rev-list --ignore-missing --max-count=1 HEAD --not --remotes --tags --branches "$commit" $(cat .git/tf-hosts) --)
	[ -z "$own" ] || refuse "the checkout has the commit $own, which was made on the host; push it, or put it on a branch"
	names=$(conflicts | sort -u | head -n 10 | tr '\n' ' ')
	[ -z "$names" ] || refuse "the commit $commit would overwrite what the host has in ${names% }; move it away, or let a step write to another path"
}
checkout() {
	[ "$(cat .git/tf-hosts.running)" != first ] || force=y
	if [ -n "$force" ]; then
		write --force "$commit" || stop "${said:-git was killed}"
		finish "$commit"
	else
		switch "$commit"
	fi
	if [ -n "$submodules" ]; then
		git submodule -q sync --recursive
		git submodule -q update --init --recursive ${force:+--force} --checkout ${depth:+"--depth=$depth"}
	fi
	sync -f . 2>/dev/null || sync
	rm .git/tf-hosts.running
}
"$verb"
