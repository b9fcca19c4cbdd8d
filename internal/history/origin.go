package history

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/url"
	"os"
	"os/exec"
	"os/user"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// GitDir returns where to run Git for a setup. One in the Nix store has no repository, so it uses the current directory.
func GitDir(s *tfhosts.Setup, callerDir string) string {
	if strings.HasPrefix(s.Path, "/nix/store/") {
		return callerDir
	}
	return s.Dir
}

// Origin returns where a run comes from. Whatever cannot be found out stays empty, and so does the ID of the run.
func Origin(ctx context.Context, s *tfhosts.Setup, callerDir string, environ []string) tfhosts.Origin {
	env := map[string]string{}
	for _, pair := range environ {
		name, value, _ := strings.Cut(pair, "=")
		env[name] = value
	}
	o := fromCI(env)
	if o.Who == "" {
		name := env["USER"]
		if u, err := user.Current(); err == nil && name == "" {
			name = u.Username
		}
		host, _ := os.Hostname() // "" if it is not known
		o.Who = cmp.Or(env["SUDO_USER"], name) + "@" + host
	}
	git := exec.CommandContext(ctx, "git", "--no-optional-locks", "status", "--porcelain=v2", "--branch", "--no-ahead-behind", "--untracked-files=no")
	git.Dir, git.Env = GitDir(s, callerDir), environ
	if out, err := git.Output(); err == nil {
		for line := range strings.Lines(string(out)) {
			if commit, ok := strings.CutPrefix(line, "# branch.oid "); ok {
				o.Commit = strings.TrimSpace(commit)
			}
			o.Dirty = o.Dirty || line[0] != '#'
		}
	}
	if commitForm.MatchString(o.Commit) {
		git = exec.CommandContext(ctx, "git", "rev-parse", "--verify", "--quiet", o.Commit+"^{tree}")
		git.Dir, git.Env = GitDir(s, callerDir), environ
		out, _ := git.Output() // a CI job may have no repository
		o.Tree = strings.TrimSpace(string(out))
	}
	o.State = stateOf(s)
	return clean(tfhosts.HistoryEntry{Origin: o}).Origin
}

// fromCI returns what a CI system reports about its job. The commit is for a job that has no Git.
func fromCI(env map[string]string) tfhosts.Origin {
	switch {
	case env["GITHUB_RUN_ID"] != "": // also Forgejo and Gitea, whose links have the number of the run
		run := env["GITHUB_RUN_ID"]
		if env["FORGEJO_ACTIONS"] != "" || env["GITEA_ACTIONS"] != "" {
			run = env["GITHUB_RUN_NUMBER"]
		}
		return tfhosts.Origin{
			Who: cmp.Or(env["GITHUB_TRIGGERING_ACTOR"], env["GITHUB_ACTOR"]), Commit: env["GITHUB_SHA"],
			Link: env["GITHUB_SERVER_URL"] + "/" + env["GITHUB_REPOSITORY"] + "/actions/runs/" + run,
		}
	case env["GITLAB_CI"] != "":
		return tfhosts.Origin{Who: env["GITLAB_USER_LOGIN"], Link: env["CI_JOB_URL"], Commit: env["CI_COMMIT_SHA"]}
	case env["CI"] == "woodpecker":
		return tfhosts.Origin{Who: cmp.Or(env["CI_PIPELINE_AUTHOR"], env["CI_COMMIT_AUTHOR"]), Link: env["CI_PIPELINE_URL"], Commit: env["CI_COMMIT_SHA"]}
	case env["BUILDKITE"] != "":
		return tfhosts.Origin{Who: env["BUILDKITE_BUILD_CREATOR"], Link: env["BUILDKITE_BUILD_URL"], Commit: env["BUILDKITE_COMMIT"]}
	}
	return tfhosts.Origin{}
}

// stateOf returns a name of the shared state of a setup that is the same on all machines. It has no user, and of the
// query only what selects a state in a database, because the rest may be credentials.
//
// The node of self_backend stands for all its addresses, and "localhost" for all tunnels. Groups
// have the name of the whole setup, so that a node can change its group.
func stateOf(s *tfhosts.Setup) string {
	u, err := url.Parse(cmp.Or(s.BaseAddress, s.Backend.Address))
	if err != nil || s.IsLocal() || u.Scheme == "" {
		return ""
	}
	scheme, host, path := strings.NewReplacer("https", "http", "postgresql", "postgres").Replace(u.Scheme), strings.ToLower(u.Host), u.Path
	switch {
	case s.Self != nil:
		if scheme, host = "node", s.Self.Node; !s.Backend.Pinned {
			path, _, _ = strings.Cut(s.Self.Path, "?")
		}
	case u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback():
		host = "localhost"
	}
	host = strings.TrimSuffix(strings.TrimSuffix(strings.TrimSuffix(host, ":80"), ":443"), ":5432")
	query := u.Query()
	maps.DeleteFunc(query, func(key string, _ []string) bool {
		return scheme != "postgres" || key != "schema" && key != "table" && key != "workspace"
	})
	return strings.TrimSuffix(scheme+"://"+host+strings.TrimRight(path, "/")+"?"+query.Encode(), "?")
}
