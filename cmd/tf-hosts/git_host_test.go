package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A circuit takes over nothing that others have made. It follows a branch, with and without a state, and restarts its
// service once for each move.
func TestSlowCircuitFollowsABranch(t *testing.T) {
	t.Parallel()
	r := newGuardRigWith(t, fleettest.Tools)
	push := func() string {
		return strings.TrimSpace(r.on("web1", "cd /srv/repo; git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m a; git rev-parse HEAD"))
	}
	has := func(commit, restarts string) {
		t.Helper()
		if got := r.on("web1", "cat /srv/app/.git/HEAD; wc -l </srv/restarts"); strings.Join(strings.Fields(got), " ") != commit+" "+restarts {
			t.Fatalf("the commit and the number of restarts are %q, want %s and %s", got, commit, restarts)
		}
	}
	r.on("web1", `git init -q /srv/repo
printf '[Service]\nExecStart=sh -c "echo >>/srv/restarts; exec sleep infinity"\n' >/etc/systemd/system/app.service; systemctl daemon-reload`)
	r.steps(`job cron name = "job"; schedule = "@yearly"; command = "true"`, `app git repo = "/srv/repo"; dest = "/srv/app" => restart app`)
	first := push()
	for _, theirs := range []string{"touch /etc/cron.d/job", "git clone -q /srv/repo /srv/app; git -C /srv/app remote set-url origin /elsewhere"} {
		r.on("web1", theirs)
		r.want(tfhosts.ExitFailed, "plan")
		r.on("web1", "rm -rf /etc/cron.d/job /srv/app")
	}
	r.on("web1", "git clone -q /srv/repo /srv/app; git -C /srv/app checkout -q --detach")
	r.want(0, "plan")
	r.want(0, "apply", "-auto-approve")
	has(first, "1")
	r.want(0, "plan", "-detailed-exitcode")

	second := push()
	r.want(tfhosts.ExitChanges, "drift")
	if res := r.want(0, "apply", "-auto-approve"); !strings.Contains(res.stdout+res.stderr, second[:7]) {
		t.Errorf("the plan does not show %s:\n%s%s", second, res.stdout, res.stderr)
	}
	has(second, "2")
	r.want(0, "drift")

	third := push()
	for range 2 {
		r.want(0, "pass", "circuits", "--host", "ssh://deploy@"+r.hosts["web1"].Addr(), "--key-file", r.fleet.KeyFile(), "--host-key", r.hosts["web1"].HostKey())
		has(third, "3")
	}
}

func TestSlowAppWithItsConfigurationInTheCheckout(t *testing.T) {
	t.Parallel()
	r := newGuardRigWith(t, fleettest.Tools)
	const commit = "cd /srv/repo; git add .; git -c user.name=a -c user.email=a@example.org commit -qm a\n"
	r.on("web1", "git init -q /srv/repo; cd /srv/repo; echo 1 | tee version conf lock\n"+commit+
		`printf '[Service]\nExecStart=sh -c "cat /srv/app/built /srv/app/conf >>/srv/starts; exec sleep infinity"\n' >/etc/systemd/system/app.service; systemctl daemon-reload`)
	r.steps(`app git repo = "/srv/repo"; dest = "/srv/app" => restart app`,
		`conf file path = "/srv/app/conf"; content = "ours\n"`,
		`build command command = "cd /srv/app && cp version built && echo built >>lock"; triggers = [conn3x_git.c__app[each.key].revision]`)
	for _, want := range []string{"1 ours", "1 ours 2 ours"} {
		r.want(0, "apply")
		r.converged()
		if got := strings.Join(strings.Fields(r.on("web1", "cat /srv/starts")), " "); got != want {
			t.Fatalf("the app has started with %q, want %q", got, want)
		}
		r.on("web1", "echo $(($(cat /srv/repo/version) + 1)) >/srv/repo/version\n"+commit)
	}
}

func TestSlowEnvironmentOfACronJob(t *testing.T) {
	t.Parallel()
	r := newGuardRigWith(t, fleettest.Tools)
	for _, row := range []struct{ environment, edit, want string }{
		{`{ MAILTO = "ops" }`, ":", "MAILTO=ops"},
		{`{ MAILTO = "ops" }`, "sed -i /MAILTO/d", "MAILTO=ops"},
		{`null`, ":", ""},
		{`null`, "sed -i 3aMAILTO=x", ""},
	} {
		r.on("web1", row.edit+" /etc/cron.d/job")
		r.steps(`job cron name = "job"; schedule = "@yearly"; command = "true"; environment = ` + row.environment)
		r.want(0, "apply")
		r.converged()
		if got := strings.TrimSpace(r.on("web1", "grep MAILTO /etc/cron.d/job || :")); got != row.want {
			t.Fatalf("%+v: the file has %q", row, got)
		}
	}
}
