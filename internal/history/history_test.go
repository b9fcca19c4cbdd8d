package history

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func path(name string) string { return "/nix/store/" + strings.Repeat("a", 32) + "-" + name }

func run(t *testing.T, dir string, argv ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", argv[0], err, out)
	}
	return string(out)
}

func TestWriteAndRead(t *testing.T) {
	for _, shell := range [][]string{{"dash"}, {"busybox", "sh"}} {
		fleettest.Tool(t, shell[0])
		dir := t.TempDir()
		sh := func(script string, args ...string) string {
			return run(t, dir, append(append(shell, "-c", Functions+script, "sh"), args...)...)
		}
		if got := Parse(sh("print_history h; mkfifo p; print_history p; ! add_history p a deployed")); got != nil {
			t.Errorf("without a file: %v", got)
		}
		origin := tfhosts.Origin{Who: `Ann "O'Hara" $(x) \n`, Link: "https://ci.test/1", Commit: strings.Repeat("c", 40), Dirty: true, State: "s3://b/k"}
		want := []tfhosts.HistoryEntry{
			{Origin: origin, Before: path("1"), System: path("2"), Identity: path("2.drv"), Verdict: tfhosts.Degraded},
			{Origin: origin, Before: path("2"), System: path("1"), Kind: tfhosts.EntryRollback},
		}
		got := Parse(sh(`add_history h a - "$1" "$2" "$3"; printf '\ncut - 17' >>h; add_history h b - "$2" "$1" "$4"
			add_history h a deployed; add_history h a degraded; add_history h gone deployed; print_history h`,
			path("1"), path("2"), Details(want[0]), Details(tfhosts.HistoryEntry{Origin: origin, Kind: tfhosts.EntryRollback})))
		if diff := cmp.Diff(want, got, cmpopts.IgnoreTypes(time.Time{})); diff != "" || got[0].Time.IsZero() {
			t.Errorf("%s (-want +got):\n%s", shell, diff)
		}

		got = Parse(sh(`i=0; while [ $i -lt 500 ]; do printf '\nx%s - 1 - - %s' $((i += 1)) "$1"; done >>h
			add_history h last deployed - - "$1"; print_history h`, Details(want[0])))
		info, err := os.Stat(filepath.Join(dir, "h"))
		if err != nil || info.Size() > 64<<10 || info.Mode() != 0o644 || len(got) < 100 || got[len(got)-1].Verdict != tfhosts.Deployed {
			t.Errorf("%s: a long history has %d entries in %v, %v", shell, len(got), info, err)
		}
	}
}

func TestHostileHistory(t *testing.T) {
	lines := []string{
		"\x00\xff", "a", "b deployed 1 - - {", "c deployed -1 - - {}", "d deployed 999999999999999 - - {}", `e deployed 1 - - {"who":7}`,
		`f ok 1 /etc --all {"who":"a\u001b[2J\nb` + strings.Repeat("x", 5000) + `","commit":"--output=/x","link":"javascript:x","identity":"-x","system":"/bin"}`,
	}
	got := Parse("history " + strings.Join(lines, "\nhistory "))
	want := []tfhosts.HistoryEntry{{Origin: tfhosts.Origin{Who: "a\ufffd[2J b" + strings.Repeat("x", 73)}, Time: time.Unix(1, 0), Verdict: "ok"}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestOriginFromGit(t *testing.T) {
	dir := t.TempDir()
	git := func(args ...string) string {
		return strings.TrimSpace(run(t, dir, append([]string{fleettest.Tool(t, "git"), "-c", "user.name=a", "-c", "user.email=a@b.test"}, args...)...))
	}
	want := func(commit string, dirty bool) {
		t.Helper()
		o := Origin(t.Context(), &tfhosts.Setup{Path: path("setup.json"), Dir: "/nix/store"}, dir, []string{"USER=ann", "GIT_CEILING_DIRECTORIES=" + filepath.Dir(dir)})
		if !strings.HasPrefix(o.Who, "ann@") || o.Commit != commit || o.Dirty != dirty || len(o.Tree) != len(commit) {
			t.Errorf("origin = %+v, want commit %q and dirty %t", o, commit, dirty)
		}
	}
	want("", false)
	git("init")
	want("", false)
	git("commit", "--allow-empty", "-m", "one")
	run(t, dir, "touch", "file")
	want(git("rev-parse", "HEAD"), false)
	git("add", "file")
	want(git("rev-parse", "HEAD"), true)
}

func TestOriginFromCI(t *testing.T) {
	const actions = "GITHUB_RUN_ID=90 GITHUB_RUN_NUMBER=7 GITHUB_ACTOR=ann GITHUB_SERVER_URL=https://ci.test GITHUB_REPOSITORY=a/b GITHUB_SHA=%s"
	commit := strings.Repeat("c", 40)
	for env, link := range map[string]string{
		actions:                           "/a/b/actions/runs/90",
		actions + " FORGEJO_ACTIONS=true": "/a/b/actions/runs/7",
		"GITLAB_CI=true GITLAB_USER_LOGIN=ann CI_JOB_URL=https://ci.test/1 CI_COMMIT_SHA=%s":                   "/1",
		"CI=woodpecker CI_COMMIT_AUTHOR=ann CI_PIPELINE_URL=https://ci.test/2 CI_COMMIT_SHA=%s":                "/2",
		"BUILDKITE=true BUILDKITE_BUILD_CREATOR=ann BUILDKITE_BUILD_URL=https://ci.test/3 BUILDKITE_COMMIT=%s": "/3",
	} {
		got := Origin(t.Context(), &tfhosts.Setup{Dir: "/"}, "", strings.Fields(fmt.Sprintf(env, commit)))
		if want := (tfhosts.Origin{Who: "ann", Link: "https://ci.test" + link, Commit: commit}); got != want {
			t.Errorf("%s: %+v, want %+v", env, got, want)
		}
	}
}

func TestNameOfTheState(t *testing.T) {
	self := &tfhosts.SelfBackend{Node: "state", Path: "/state/a"}
	at := func(address string) tfhosts.HTTPBackend { return tfhosts.HTTPBackend{Address: address} }
	for want, setups := range map[string][]tfhosts.Setup{
		"":                                     {{}, {Backend: at("/a/tf-hosts.json"), LocalAddress: "/a/tf-hosts.json"}},
		"http://s.test/a":                      {{Backend: at("https://S.test:443/a/?token=secret")}, {Backend: at("http://s.test/a-web"), BaseAddress: "http://s.test/a"}},
		"http://localhost/a":                   {{Backend: at("http://127.0.0.1:1/a")}, {Backend: at("http://localhost:2/a")}},
		"postgres://db.test/fleet":             {{Backend: at("postgresql://ann:secret@db.test:5432/fleet?sslmode=require")}},
		"postgres://db.test/fleet?workspace=a": {{Backend: at("postgres://db.test/fleet?password=secret&workspace=a")}},
		"s3://b/k":                             {{Backend: at("s3://b/k?profile=ann")}},
		"node://state/state/a": {
			{Backend: at("http://localhost:8080/example"), Self: self},
			{Backend: tfhosts.HTTPBackend{Address: "https://s.test/state/a", Pinned: true}, Self: self},
		},
	} {
		for _, s := range setups {
			if got := stateOf(&s); got != want {
				t.Errorf("%s: %q, want %q", s.Backend.Address, got, want)
			}
		}
	}
}

func TestStepsDoNotPushOutTheLastDeploy(t *testing.T) {
	t.Parallel()
	const system = "/nix/store/aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa-system"
	out, err := exec.Command("sh", "-c", Functions+`add_history "$1" web-1 - - "$2" '{}'; add_history "$1" web-1 rolled_back
for i in $(seq 120); do add_history "$1" "run$i" deployed - - "{\"link\":\"$3\"}"; done
print_history "$1"`, "sh", t.TempDir()+"/history", system, strings.Repeat("x", 1000)).Output()
	if err != nil {
		t.Fatal(err)
	}
	deploys, steps := OfSystem(string(out)), OfSteps(string(out))
	if len(deploys) != 1 || deploys[0].Verdict != tfhosts.RolledBack || len(steps) < 30 || len(steps) > 70 {
		t.Errorf("the history has the deploys %+v, and %d runs of steps", deploys, len(steps))
	}
}
