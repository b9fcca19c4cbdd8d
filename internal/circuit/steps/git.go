package steps

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

func gitType() *Type {
	return &Type{
		Name: "git",
		Doc: "A checkout of a Git repository at a branch, a tag or a commit. The host runs git, so it needs git and access to the repository. " +
			"Edits and other files in the checkout stay, unless you set force. When you remove the step, the checkout stays.",
		Attributes: []Attribute{
			{Name: "repo", Type: String, Required: true, InCheck: "repo", check: checkRepo, Doc: "An https, ssh, git or file URL, USER@HOST:PATH, or an absolute path on the host. An http or git URL needs a commit as ref. It must not contain a password or a token."},
			{Name: "dest", Type: String, Required: true, Identity: true, check: checkPath, Doc: "Absolute path of the checkout. For a new step, it must be missing, empty, or a checkout of repo; with force, one without edits. To take over another checkout, import it."},
			{Name: "ref", Type: String, InCheck: "repo", check: checkRef, Doc: "A branch, a tag, or a commit in full. By default, it is the default branch of the repository."},
			{Name: "depth", Type: Int, check: checkPositive, Doc: "Fetch only this many commits, and no tags. If you remove the argument, the step fetches the rest."},
			{Name: "key_file", Type: String, InCheck: "repo", check: checkPath, Doc: "A private key on the host, for a repository that is reached with SSH."},
			{Name: "submodules", Type: Bool, Default: false, Doc: "Also check out all submodules, at the commits that the repository records. depth and key_file apply to them, too."},
			{Name: "force", Type: Bool, Default: false, Doc: "Discard edits of tracked files and commits that were made on the host, and overwrite untracked files that a new commit has."},
			{Name: "commit", Type: String, Computed: true, Doc: "The commit that is checked out."},
			{Name: "remote_commit", Type: String, Computed: true, Doc: "The commit that ref points to."},
			{Name: "modified", Type: Bool, Computed: true, Doc: "Whether force is set, and tracked files were changed on the host."},
			{Name: "in_sync", Type: Bool, Computed: true, Doc: "Whether the checkout is complete, not modified, and at the commit that ref points to."},
		},
		named: "dest",
		check: checkGit,
		predict: func(s *Step, computed Values) error {
			var commit any = Unknown{}
			if seen := s.Prior.Text("remote_commit"); isCommit(seen) && !s.isDue() {
				commit = seen
			}
			computed["commit"], computed["remote_commit"], computed["modified"], computed["in_sync"] = commit, commit, false, true
			return nil
		},

		want: func(*Step) (Wanted, error) {
			return Wanted{Values: Values{"commit": valueOf("remote_commit"), "modified": false, "in_sync": true}}, nil
		},
		queue:    "git",
		reviewed: []string{"commit", "modified"},
		observe:  each(readGit, gitArguments, parseGit),
		apply: func(ctx context.Context, h *Host, s *Step, before Reading, plan Plan) (*Reading, error) {
			pinned := *s
			pinned.Commit = before.Values.Text("remote_commit")
			return h.change(ctx, &pinned, string(plan.Action), change{script: changeGit, args: gitArguments(&pinned), limit: copyLimit})
		},
	}
}

func isCommit(ref string) bool {
	return (len(ref) == 40 || len(ref) == 64) && strings.Trim(ref, "0123456789abcdefABCDEF") == ""
}

// checkRef refuses what git would take for an option, a pattern or a refspec.
func checkRef(v any) string {
	if ref := v.(string); !regexp.MustCompile(`^[^-+/.]`).MatchString(ref) || regexp.MustCompile(`[\x00-\x20\x7f~^:?*[\\]|\.\.|@\{`).MatchString(ref) {
		return fmt.Sprintf("%q is not a branch, a tag or a commit", ref)
	}
	return ""
}

// transportOf returns how git reaches a repository, such as "ssh". It returns "" for everything that git or ssh could take
// for an option or for a program to run.
func transportOf(repo string) string {
	switch u, err := url.Parse(repo); {
	case checkOneLine(repo) != "":
	case strings.HasPrefix(repo, "/"), strings.HasPrefix(repo, "file:///"):
		return "file"
	case regexp.MustCompile(`^(\w[\w.-]*@)?(\w[\w.-]*|\[[0-9a-fA-F:]+\]):/?[^-:/]`).MatchString(repo):
		return "ssh"
	case err == nil && slices.Contains([]string{"https", "http", "ssh", "git"}, u.Scheme) && u.Host != "" && u.Host[0] != '-' && !strings.HasPrefix(u.User.Username(), "-"):
		return u.Scheme
	}
	return ""
}

// checkRepo does not repeat the value, which can contain a secret.
func checkRepo(v any) string {
	transport := transportOf(v.(string))
	if transport == "" {
		return "must be an https, http, ssh, git or file URL, USER@HOST:PATH, or an absolute path"
	}
	if u, err := url.Parse(v.(string)); err == nil && u.Host != "" {
		if _, password := u.User.Password(); password || u.RawQuery != "" || u.User != nil && transport != "ssh" {
			return "must not contain a login or a query, which the plan and the state would show; use key_file, or a .netrc file or credential helper on the host"
		}
	}
	return ""
}

func checkGit(args Values, errs *ArgumentErrors) {
	transport := transportOf(args.Text("repo"))
	if (transport == "http" || transport == "git") && !args.IsUnknown("ref") && !isCommit(args.Text("ref")) {
		errs.add("repo", "anybody on the network can change what a URL with %s:// sends; use https or SSH, or set ref to a commit in full", transport)
	}
	if args.Has("key_file") && args.Has("repo") && transport != "ssh" {
		errs.add("key_file", "needs a repo that is reached with SSH")
	}
}

var (
	gitProgram   = loadScript("git/program.sh")
	gitFunctions = execAsFunction + declare(map[string]string{"program": gitProgram, "limit": limitTime}) + loadScript("git/functions.sh")
	readGit      = gitFunctions + loadScript("git/read.sh")
	changeGit    = gitFunctions + loadScript("git/change.sh")
)

// anyCommit is the wanted commit of a preview, which contacts no repository.
const anyCommit = "0000000000000000000000000000000000000000"

// gitArguments returns dest, and the arguments for gitProgram.
func gitArguments(s *Step) []string {
	ref := s.Args.Text("ref")
	return []string{
		s.Target(), s.Args.Text("repo"), ref, flag(s.Args.Has("depth"), valueText(s.Args["depth"])), flag(s.Args.Flag("submodules"), "y"),
		s.Args.Text("key_file"), strings.ToLower(cmp.Or(flag(isCommit(ref), ref), s.Commit, flag(s.Args.IsUnknown("commit"), anyCommit))),
		flag(s.Args.Flag("force"), "y"),
	}
}

func parseGit(s *Step, out string) Reading {
	words := append(strings.Fields(out), "", "", "")
	has := func(word string) bool { return slices.Contains(words, word) }
	kind, wanted, commit := words[0], words[1], words[2]
	switch {
	case kind == "occupied":
		return Reading{Obstacle: "a directory that is neither empty nor a checkout"}
	case kind == "missing" && isCommit(wanted):
		return Reading{Values: Values{"remote_commit": wanted}}
	case kind != "found" || !isCommit(wanted) || !isCommit(commit):
		return Reading{Err: fmt.Errorf("unexpected output of git: %q", endOf(out, 1))}
	case wanted == anyCommit && s.Args.IsUnknown("commit"):
		wanted = commit
	}
	modified := has("modified") && s.Args.Flag("force") // otherwise, edits belong to whoever has made them
	foreign := flag(has("unmarked") && (has("other") || modified), "the checkout in "+s.Target()+", which has edits or another origin")
	return Reading{Exists: true, Foreign: foreign, Values: Values{
		"commit": commit, "remote_commit": wanted, "modified": modified,
		"in_sync": commit == wanted && !modified && !has("other") && !has("incomplete"),
	}}
}
