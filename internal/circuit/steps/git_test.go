package steps

import (
	"maps"
	"os/exec"
	"strings"
	"testing"
)

func TestGitArguments(t *testing.T) {
	checkArguments(t, "git", Values{"repo": "https://example.org/a.git", "dest": "/a"}, map[string][]string{
		"repo": {"git@example.org:a/b.git", "alias:/srv/a", "git@[::1]:a", "ssh://git@example.org:2222/a", "/srv/a b", "file:///srv/a"},
		"ref":  {"main", "v1.0", "refs/pull/1/head", "HEAD", "20260101"},
	}, map[string][]string{
		"repo": {
			"--upload-pack=id", "ext::sh -c id", "fd::3", "ssh://-oProxyCommand=id/a", "ssh://-o@a/a", "-oProxyCommand=id:a", "a:-b", "../a", "", "/a\n", "http://example.org/a", "git://example.org/a",
			"https://s3cret@example.org/a", "https://a:s3cret@example.org/a", "ssh://a:s3cret@example.org/a", "https://example.org/a?token=s3cret", "https://a:s3cret/x@example.org/a",
		},
		"ref":      {"--upload-pack=id", "+main", "a:b", "a*", "main~1", "a b", ""},
		"key_file": {"/root/key"},
	})
}

func TestGitThatHangsNamesItsTimeLimit(t *testing.T) {
	t.Parallel()
	out, err := exec.Command("sh", "-c", preamble+gitFunctions+`
program='sleep 600' user=
run 1 || echo "$? $why"`).Output()
	if got := string(out); err != nil || !strings.HasPrefix(got, "124 ") || !strings.Contains(got, " 1 seconds") {
		t.Errorf("the exit code and the reason are %q, %v", got, err)
	}
}

// gitBed has a repository in dir/repo with one commit on main.
type gitBed struct {
	*bed
	dir string
}

func newGitBed(b *bed, dir string) gitBed {
	g := gitBed{b, dir}
	b.shell("git init -q -b main " + dir + "/repo")
	g.commit("one")
	return g
}

// in runs a script in a directory below dir.
func (g gitBed) in(dir, script string) string {
	g.t.Helper()
	return g.shell("set -e; git() { command git -c user.name=a -c user.email=a@example.org -c protocol.file.allow=always \"$@\"; }; cd " + g.dir + "/" + dir + "\n" + script)
}

func (g gitBed) commit(version string) string {
	g.t.Helper()
	return g.in("repo", "echo "+version+" >version; git add .; git commit -qm a; git rev-parse HEAD")
}

func (g gitBed) step(dest string, more Values) *Step {
	args := Values{"repo": g.dir + "/repo", "dest": g.dir + "/" + dest}
	maps.Copy(args, more)
	return newStep(g.t, "git", args)
}

// expect requires the output of a script, with spaces between its words.
func (g gitBed) expect(dir, script, want string) {
	g.t.Helper()
	if got := singleSpaced(g.in(dir, script)); got != want {
		g.t.Errorf("in %s, %q printed %q, want %q", dir, script, got, want)
	}
}

// These filters pass the dry run, and then fail or kill the step while git writes files.
const (
	inCheckout   = `grep -qa checkout.-[qf] /proc/$PPID/cmdline || exec cat; `
	failCheckout = inCheckout + "false"
	killCheckout = inCheckout + "kill -KILL 0"
)

func TestSlowGitSurvivesABadCommit(t *testing.T) { badCommits(t, false) }

func TestSlowGitSurvivesABadSubmodule(t *testing.T) { badCommits(t, true) }

func badCommits(t *testing.T, submodules bool) {
	t.Parallel()
	const (
		change    = "echo 2 | tee a added m.bin z; git rm -qr gone dir; echo 2 >dir; git add .; git commit -qm bad; "
		inSub     = "(cd ../sub; " + change + "); git -C sub pull -q; echo 2 >a; git commit -qam bad"
		newSub    = "git submodule -q add ../sub new; git commit -qm bad"
		unpushed  = "git -C sub commit -q --allow-empty -m a; " + change
		newFilter = "echo 'z filter=f' >.gitattributes; git commit -qam a; echo 2 | tee a z; git commit -qam bad"
		outside   = `git reset -q --soft $(git commit-tree -p @ -m bad $(printf '040000 tree %s\t..\n' $(git rev-parse @:dir) | git mktree))`
		files     = "find app -name .git -prune -o -type f -exec grep -H . {} + | sort"
	)
	for name, row := range map[string]struct {
		commit, filter, option string
	}{
		"a broken filter":       {change, "false", ""},
		"a failure":             {change, failCheckout, ""},
		"a failure with force":  {change, failCheckout, "force"},
		"new attributes":        {newFilter, "test -e z && cat", ""},
		"a kill":                {change, killCheckout, ""},
		"a kill with force":     {change, killCheckout, "force"},
		"a path outside":        {outside, "cat", ""},
		"a failed submodule":    {inSub, failCheckout, "submodules"},
		"a killed submodule":    {inSub, killCheckout, "submodules"},
		"a new submodule":       {newSub, failCheckout, "submodules"},
		"a moved submodule":     {"git mv sub moved; git submodule -q add ../sub new; git -C new commit -q --allow-empty -m a; git commit -qam bad", "cat", "submodules"},
		"an unpushed submodule": {unpushed, "cat", "submodules"},
	} {
		if submodules != (row.option == "submodules") {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			h := NewHost(Config{})
			h.shell = []string{"env", "HOME=" + dir, "/bin/sh"}
			shell := func(script string) string {
				t.Helper()
				out, err := exec.Command("env", "HOME="+dir, "sh", "-ec", "cd; "+script).CombinedOutput()
				if err != nil {
					t.Fatalf("%s: %v: %s", script, err, out)
				}
				return string(out)
			}
			shell(`printf '[user]\nname=a\nemail=a@example.org\n[protocol "file"]\nallow=always\n[filter "f"]\nrequired\nclean=cat\nsmudge=cat\n' >.gitconfig
git init -q repo; cd repo; mkdir dir; echo 1 | tee a conf gone dir/file m.bin z; echo '*.bin filter=f' >.gitattributes; git add .; git commit -qm a`)
			s := newStep(t, "git", Values{"repo": dir + "/repo", "dest": dir + "/app", "force": row.option == "force", "submodules": submodules})
			if submodules {
				shell("git clone -q repo sub; cd repo; git submodule -q add ../sub sub; git commit -qm a")
			}
			run(t, h, s, Changed)
			live := shell("echo mine >app/untracked; " + flag(row.option != "force", "echo mine >app/conf; ") + files)

			shell("cd repo; git tag good; " + row.commit + "\ngit tag bad; git config --global filter.f.smudge " + quote(row.filter))
			fails(t, h, s)
			if got := shell(files); (got == live) == (row.filter == killCheckout) {
				t.Errorf("after the bad commit:\n%s\nbefore:\n%s", got, live)
			}
			shell("touch file; cd repo; git reset -q --soft $(git commit-tree -p @ -m revert good:)")
			run(t, h, s, Changed)
			if got := shell("test -e file; " + files); got != live {
				t.Errorf("after the revert:\n%s\nwant:\n%s", got, live)
			}
			if row.commit == newSub {
				shell("git config --global filter.f.smudge cat; git -C repo reset -q --soft bad")
				run(t, h, s, Changed)
				shell("test -e app/new/z")
			}
		})
	}
}

func TestSlowGitRefs(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		g := newGitBed(b, "/srv/git-refs")
		one := g.in("repo", "git tag -a -m a v1; git branch old/main; git tag both; git rev-parse HEAD")
		g.commit("two")
		g.in("repo", "git branch both")
		for _, depth := range []any{nil, int64(1)} {
			for _, row := range [][2]string{{"v1", "one"}, {"main", "two"}, {strings.ToUpper(one), "one"}, {"refs/heads/both", "two"}} {
				dest := "new/" + valueText(depth)
				twice(t, b.Host, g.step(dest, Values{"ref": row[0], "depth": depth}))
				g.expect(dest, "cat version; stat -c %a . version", row[1]+" 755 644")
			}
		}
		g.expect("new/1", "git rev-list --count HEAD; git tag", "1")
		s := g.step("new/1", nil)
		twice(t, b.Host, s)
		g.expect("new/1", "git rev-list --count HEAD; echo edit >version; echo mine >untracked", "2")
		s.Args["force"] = true
		twice(t, b.Host, s)
		s.Args["force"] = false
		g.expect("new/1", "cat version untracked", "two mine")
		fails(t, b.Host, g.step("new/1", Values{"ref": "both"}), "refs/tags/both")
		fails(t, b.Host, g.step("new/1", Values{"ref": one[:7]}), one[:7])

		// The plan has shown a commit that a forced push then removed from the branch.
		s.Commit = g.commit("three")
		g.in("repo", "git reset -q --hard v1")
		twice(t, b.Host, s)
		g.expect("new/1", "cat version", "three")

		other := newGitBed(b, g.dir+"/other")
		other.commit("other")
		twice(t, b.Host, g.step("new/1", Values{"repo": other.dir + "/repo"}))
		g.expect("new/1", "cat version; git config remote.origin.url", "other "+other.dir+"/repo")
	})
}

func TestGitKeepsWhatIsNotItsOwnOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		g := newGitBed(b, "/srv/git-keeps")
		g.in("", "mkdir files repo/below; git init -q unborn; git clone -q $PWD/repo edited; git clone -q repo foreign; git -C foreign remote set-url origin /elsewhere")
		fails(t, b.Host, g.step("foreign", nil), ErrForeign.Error())
		for dest, reason := range map[string]error{"files": ErrObstacle, "repo/below": ErrObstacle, "unborn": ErrObstacle, "edited": ErrForeign} {
			g.in(dest, "echo precious >version")
			fails(t, b.Host, g.step(dest, Values{"force": true}), reason.Error())
			g.expect(dest, "cat version", "precious")
		}
		g.in("", "mkdir -p mounted/lost+found")
		twice(t, b.Host, g.step("mounted", nil))

		// git is killed while it writes the files, and leaves its lock.
		g.in("repo", "rm -r below; echo 'version filter=kill' >.gitattributes")
		g.commit("two")
		g.in("", `git init -q killed; git -C killed config filter.kill.smudge 'kill -KILL $PPID'`)
		fails(t, b.Host, g.step("killed", nil))
		g.in("killed", "test -e .git/index.lock; git config --unset filter.kill.smudge")
		twice(t, b.Host, g.step("killed", nil))
		g.expect("killed", "cat version", "two")
	})
}

func TestSlowGitKeepsEditsOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		g := newGitBed(b, "/srv/git-edits")
		g.in("repo", "echo default >conf; echo old >gone; echo .env >.gitignore")
		g.commit("two")
		s := g.step("app", nil)
		twice(t, b.Host, s)
		g.in("app", "echo ours >conf; echo secret >.env")
		run(t, b.Host, s, Converged)
		g.commit("three")
		twice(t, b.Host, s)
		g.expect("app", "cat version conf .env", "three ours secret")

		// The step is killed after git has written some files.
		g.in("repo", "git rm -q gone; echo new >added; echo 'version filter=kill' >.gitattributes")
		g.commit("four")
		g.in("app", "git config filter.kill.smudge "+quote(killCheckout))
		fails(t, b.Host, s)
		g.in("app", "test -e added; git config --unset filter.kill.smudge")
		twice(t, b.Host, s)
		g.expect("app", "cat version added conf; git status --porcelain", "four new ours M conf")

		g.in("repo", "echo theirs >conf; echo theirs >.env; git add -f .env")
		g.commit("five")
		fails(t, b.Host, s, ".env conf", "force")
		g.in("repo", "git revert --no-edit HEAD")
		g.in("app", "git commit -qam 'on the host'")
		fails(t, b.Host, s, g.in("app", "git rev-parse HEAD"))
		g.expect("app", "cat version conf .env", "four ours secret")

		s.Args["force"] = true
		twice(t, b.Host, s)
		g.expect("app", "cat conf .env", "default secret")
	})
}

func TestSlowGitRunsNothingOfOtherUsersAsRootOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		g := newGitBed(b, "/srv/git-users")
		twice(t, b.Host, g.step("roots", nil))
		g.in("", "useradd -m git-ada; install -d -o git-ada home; chown -R git-ada repo")
		s := g.step("home/app", nil)
		twice(t, b.Host, s)
		const trap = `printf '#!/bin/sh\nid -un >>/home/git-ada/ran; cat\n' >.git/hooks/post-checkout; chmod 755 .git/hooks/post-checkout
echo '* filter=a' >.git/info/attributes; echo one >version; touch -t 200001010000 version
for key in core.fsmonitor filter.a.clean filter.a.smudge; do git config -f .git/config $key "$PWD/.git/hooks/post-checkout"; done
`
		g.in("home/app", trap+"chown -R git-ada .")
		run(t, b.Host, s, Converged)
		g.in("home/app", "echo edit >version")
		s.Args["force"] = true
		twice(t, b.Host, s)
		g.in("roots", trap+"chown git-ada .git/config")
		fails(t, b.Host, g.step("roots", nil), ".git/config")
		g.expect("home", "sort -u /home/git-ada/ran; find . ! -user git-ada", "git-ada")

		b.shell("install -d -o git-ada /tmp/git-first")
		fails(t, b.Host, g.step("", Values{"dest": "/tmp/git-first"}), "/tmp/git-first")
	})
}

func TestSlowGitWithSSHAndSubmodulesOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		g := newGitBed(b, "/srv/git-ssh")
		g.in("", `git clone -q repo sub; cd repo; git submodule -q add ../sub sub; git commit -qm a; cd ../sub; echo newer >version; git commit -qam a; cd ..
ssh-keygen -q -t ed25519 -N '' -f 'the key'; useradd -m -p '*' git-server; install -D -m 644 'the key.pub' /home/git-server/.ssh/authorized_keys; chown -R git-server repo sub`)
		s := g.step("app", Values{"repo": "git-server@127.0.0.9:" + g.dir + "/repo", "key_file": g.dir + "/the key", "depth": int64(1)})
		fails(t, b.Host, s, "ssh_known_hosts")
		b.shell("echo '127.0.0.9 " + b.real.HostKey() + "' >>/etc/ssh/ssh_known_hosts")
		twice(t, b.Host, s)
		g.expect("app", "ls -A sub", "")
		s.Args["submodules"] = true
		twice(t, b.Host, s)
		g.expect("app", "cat sub/version; echo edit >sub/version", "one")
		run(t, b.Host, s, Converged)
		s.Args["force"] = true
		run(t, b.Host, s, Changed)
		g.expect("app", "cat sub/version", "one")

		// The configuration of the host adds a token, which git repeats when the server asks for a password.
		g.in("app", `git config url.http://s3cret@127.0.0.9:9418/.insteadOf git-server@127.0.0.9:
printf '%s\n' 'while read -r line && [ ${#line} -gt 1 ]; do :; done' "printf 'HTTP/1.0 401 No\r\nWWW-Authenticate: Basic\r\n\r\n'" >../refuse
systemd-run --quiet --unit=git-refuses systemd-socket-activate --accept --inetd -l 127.0.0.9:9418 /bin/sh $PWD/../refuse`)
		defer b.shell("systemctl stop git-refuses")
		b.until("ss -ltn | grep -q :9418")
		if err := b.Converge(t.Context(), s).Err; err == nil || strings.Contains(err.Error(), "s3cret") || !strings.Contains(err.Error(), "Password") {
			t.Errorf("without a password: %v", err)
		}
	})
}
