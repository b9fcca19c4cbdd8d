package provider

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// newRepository returns a script that creates a repository with one commit on main.
func newRepository(dir string) string {
	return "git init -q -b main " + dir + "\n" + newCommit(dir, "one")
}

// newCommit returns a script that commits the file "version", and prints the commit.
func newCommit(dir, version string) string {
	return "(cd " + dir + " && echo " + version + " >version && git add . && git -c user.name=a -c user.email=a@example.org commit -qm a && git rev-parse HEAD)\n"
}

// movedBranch follows a branch through plans, saved plans, status and a forged state.
func movedBranch(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) {
	const repo, step = "/srv/branch/repo", "conn3x_git.app"
	d := newDeployer(t, fleet, RuntimeConfig{})
	commit := func(version string) string { return strings.TrimSpace(on(t, h, newCommit(repo, version))) }
	has := func(want string) {
		t.Helper()
		if got := strings.Fields(on(t, h, "cd /srv/branch; cat app/version copy; wc -l <runs")); strings.Join(got, " ") != want {
			t.Fatalf("the checkout, its copy and the number of triggered runs are %q, want %q", got, want)
		}
	}
	const config = `
resource "conn3x_git" "app" {
  repo  = "` + repo + `"
  dest  = "/srv/branch/app"
  depth = 1
  force = true
  {ssh:web1}
}
resource "conn3x_file" "copy" {
  path        = "/srv/branch/copy"
  source_path = "${conn3x_git.app.dest}/version"
  {ssh:web1}
}
resource "conn3x_command" "build" {
  command  = "echo >>/srv/branch/runs"
  triggers = conn3x_git.app.revision
  {ssh:web1}
}
`
	d.write(config)
	d.plan(true, "-out=saved.plan") // an earlier step could still create the repository
	on(t, h, newRepository(repo))
	d.must(0, "apply", "saved.plan")
	has("one one 1")

	two := commit("two")
	if n, report := d.stepErrors(); n != 0 || !strings.Contains(report, "[commit") {
		t.Errorf("status: %s", report)
	}
	if out := d.plan(true, "-out=saved.plan"); !strings.Contains(out, `-> "`+two) {
		t.Errorf("the plan does not show %s:\n%s", two, out)
	}
	three := commit("three")
	d.must(0, "apply", "saved.plan")
	if failed := d.hosts.Verifier.Verify(t.Context(), Checks{}); len(failed) > 0 {
		t.Error(failed)
	}
	has("two two 2")

	// An edit that the plan did not show stays.
	d.renew()
	d.plan(true, "-out=saved.plan")
	on(t, h, "echo edited >/srv/branch/app/version")
	d.must(1, "apply", "saved.plan")
	has("edited two 2")
	d.apply()
	has("three three 3")

	on(t, h, "mv "+repo+" "+repo+".gone")
	if out := d.plan(true); !strings.Contains(out, "Warning") || d.attribute(step, "commit") != three {
		t.Errorf("the plan without the repository:\n%s", out)
	}
	on(t, h, "mv "+repo+".gone "+repo)

	// OpenTofu evaluates this repository only after the refresh.
	d.write(strings.Replace(config, `"`+repo+`"`, "terraform_data.repo.input", 1) + `resource "terraform_data" "repo" { input = "` + repo + `" }`)
	d.renew()
	d.apply()
	has("three three 3")
	commit("four")
	d.renew()
	d.apply()
	has("four four 4")

	// Only the state names this repository.
	on(t, h, `printf '#!/bin/sh\necho "$*" >>/srv/branch/calls\nexec /usr/bin/git "$@"\n' | install /dev/stdin /usr/local/bin/git; : >/srv/branch/calls`)
	defer on(t, h, "rm /usr/local/bin/git")
	d.editState(func(text string) string { return strings.ReplaceAll(text, repo, "/srv/branch/forged") })
	d.renew()
	d.plan(true)
	d.stepErrors()
	if calls := on(t, h, "cat /srv/branch/calls"); strings.Contains(calls, "forged") {
		t.Errorf("the host ran git with:\n%s", calls)
	}
}
