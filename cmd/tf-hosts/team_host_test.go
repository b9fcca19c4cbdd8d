package main

import (
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/statekey"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// team is a repository with two nodes and a circuit, its hosts, and a state server.
type team struct {
	*rig
	origin, states string
	web, db        *fleettest.Host
	jobs           int
}

// member is a person or a CI job, with a home and a clone.
type member struct{ *rig }

const teamCircuit = `circuit "base" {
  hosts = { db = { node = "db" } }
  step "key" {
    authorized_key {
      user = "ops"
      key  = "%s"
    }
  }
  step "motd" {
    file {
      path    = "/etc/motd"
      content = "hello\n"
    }
  }
  step "once" {
    command { command = "echo x >>/root/ran" }
  }
}
`

func newTeam(t *testing.T, environ ...string) *team {
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "web"}, {Name: "db", Users: []fleettest.User{{Name: "ops"}}}}})
	r := newRig(t, fleet).with(environ...)
	tm := &team{rig: r, origin: filepath.Join(r.dir, "origin"), states: filepath.Join(r.dir, "shared"), web: fleet.Hosts[0], db: fleet.Hosts[1]}
	files, err := store.OpenFiles(tm.states, store.FilesConfig{Init: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = files.Close() }) // the test removes files below it
	srv, err := server.New(server.Config{Store: files, Users: []server.User{
		{Name: "ann", Password: testPassword, Admin: true}, {Name: "bob", Password: testPassword}, {Name: "ci", Password: testPassword},
	}})
	if err != nil {
		t.Fatal(err)
	}
	hs := httptest.NewServer(srv)
	t.Cleanup(hs.Close)
	r.address = hs.URL + "/state/team/fleet"
	r.more = map[string]any{"circuits": []string{"base.circuit.hcl"}, "http_backend": map[string]any{"address": r.address}}
	for _, h := range fleet.Hosts {
		r.onHost(h.Name, h)
		r.nodes[h.Name]["nixos_conf"] = ".#nixosConfigurations." + h.Name
	}
	member{r}.git("init", "-q", "--bare", "-b", "main", tm.origin)
	return tm
}

func (tm *team) join(name, user string, environ ...string) member {
	home := filepath.Join(tm.dir, name)
	member{tm.rig}.git("clone", "-q", tm.origin, filepath.Join(home, "fleet"))
	r := tm.with(append([]string{
		"HOME=" + home, "USER=" + user, "SUDO_USER=", "GITHUB_RUN_ID=", "BOOTSTRAP_STATE_DIR=" + filepath.Join(home, "state"),
		"TF_HOSTS_CACHE=" + filepath.Join(home, "cache"), "TF_HOSTS_SETUP=", "TF_HTTP_USERNAME=" + user, "TF_HTTP_PASSWORD=" + testPassword,
	}, environ...)...)
	r.dir = filepath.Join(home, "fleet")
	return member{r}
}

// runner returns a CI job that has nothing but a clone.
func (tm *team) runner() member {
	tm.jobs++
	return tm.join(fmt.Sprint("job", tm.jobs), "ci", "GITHUB_ACTOR=merger", "GITHUB_TRIGGERING_ACTOR=", "GITHUB_SERVER_URL=https://git.example.org",
		"GITHUB_REPOSITORY=team/fleet", fmt.Sprint("GITHUB_RUN_ID=", tm.jobs))
}

func (m member) git(args ...string) string {
	m.t.Helper()
	cmd := exec.Command("git", append([]string{"-C", m.dir, "-c", "user.name=test", "-c", "user.email=test@example.org"}, args...)...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		m.t.Fatalf("git %q: %v\n%s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// commit gives a node a new version, and commits all changes.
func (m member) commit(node, version string, units map[string]string) *fleettest.Closure {
	m.t.Helper()
	c := m.system(node, fleettest.ClosureSpec{Version: version, Units: units, Packages: []string{"openssl-" + version}})
	m.nodes[node]["nixos_conf"] = ".#nixosConfigurations." + node
	m.writeSetup()
	m.git("add", "-A")
	m.git("commit", "-qm", node+" "+version)
	return c
}

// merge commits a new version of a node on top of main, and pushes it.
func (m member) merge(node, version string, units map[string]string) *fleettest.Closure {
	m.t.Helper()
	m.git("pull", "-q", "--rebase")
	defer m.git("push", "-q")
	return m.commit(node, version, units)
}

// says runs the program, and requires an exit code and some facts in its output.
func (m member) says(code int, line string, facts ...string) string {
	m.t.Helper()
	res := m.want(code, strings.Fields(line)...)
	for _, fact := range facts {
		if !strings.Contains(res.stdout+res.stderr, fact) {
			m.t.Errorf("%s does not mention %q:\n%s%s", line, fact, res.stdout, res.stderr)
		}
	}
	return res.stdout + res.stderr
}

func (tm *team) on(h *fleettest.Host, script string) string {
	tm.t.Helper()
	out, err := h.Shell(tm.t.Context(), script)
	if err != nil {
		tm.t.Fatal(err)
	}
	return out
}

var teamEncryption = `
` + statekey.Provider("team", "correct-horse-battery-staple") + `
method "aes_gcm" "team" { keys = key_provider.external.team }
state { method = method.aes_gcm.team }
plan { method = method.aes_gcm.team }`

// Two people and runners that keep nothing share an encrypted state. Each gets the answers that the one who deployed would get.
// TestSlowYear has a team with a plain state.
func TestSlowTeam(t *testing.T) {
	t.Parallel()
	tm := newTeam(t, "TF_ENCRYPTION="+teamEncryption, "TF_HOSTS_TOFU="+tofutest.Engine(t).Path)
	const leaver, newcomer = otherKey, "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSpbCmmZhqK4BO7nP1"
	ann := tm.join("ann", "ann")
	ann.writeFile("flake.nix", `{ outputs = _: { nixosConfigurations = { web = import ./systems/web; db = import ./systems/db; }; }; }`)
	ann.writeFile("base.circuit.hcl", fmt.Sprintf(teamCircuit, leaver))
	ann.commit("web", "1", nil)
	db1 := ann.commit("db", "1", nil)
	ann.git("push", "-q", "origin", "HEAD:main")
	tm.runner().says(0, "apply") // a first apply needs nobody
	bob := tm.join("bob", "bob")

	t.Log("a checkout that is behind does not undo a deploy, or bring back a key")
	ann.writeFile("base.circuit.hcl", fmt.Sprintf(teamCircuit, newcomer))
	web2 := ann.commit("web", "2", nil)
	ann.git("push", "-q", "-u", "origin", "HEAD:main")
	ann.says(0, "apply")
	annsCommit := ann.git("rev-parse", "HEAD")[:7]
	db2 := bob.commit("db", "2", nil)
	bob.says(tfhosts.ExitFailed, "apply", "ann@", annsCommit, "--allow stale-checkout:")
	tm.wantRuns(tm.web, web2, "2")
	if strings.Contains(tm.on(tm.db, "cat ~ops/.ssh/authorized_keys"), leaver) {
		t.Error("the revoked key is back")
	}
	bob.git("pull", "-q", "--rebase")
	bob.git("push", "-q")
	bob.says(0, "apply")
	tm.wantRuns(tm.db, db2, "2")

	t.Log("everybody can see who deployed what")
	tm.runner().says(0, "status", "ann@", annsCommit, "bob@")
	tm.runner().says(0, "history web --json", annsCommit, web2.Out, "merger", "https://git.example.org/team/fleet/actions/runs/1")

	t.Log("a runner lists the packages; its saved plan does not overwrite a newer deploy, or work in another checkout")
	ann.merge("web", "3", nil)
	planner, saved := tm.runner(), filepath.Join(tm.dir, "saved")
	planner.says(0, "plan --build --markdown ../plan.md -out="+saved)
	if table := readFile(t, filepath.Join(planner.dir, "../plan.md")); !strings.Contains(table, "| openssl | 2 → 3 |") {
		t.Errorf("the plan lists no packages:\n%s", table)
	}
	web4 := ann.merge("web", "4", nil)
	tm.runner().says(tfhosts.ExitFailed, "apply "+saved)
	ann.says(0, "apply")
	planner.says(tfhosts.ExitFailed, "apply "+saved)
	tm.wantRuns(tm.web, web4, "4")

	t.Log("a job is killed after the host has confirmed its system; then the commit is reverted")
	ann.merge("web", "5", nil)
	killed, confirmed, dead := tm.runner(), make(chan struct{}), make(chan struct{})
	link := fmt.Sprint("actions/runs/", tm.jobs)
	reached := sync.OnceFunc(func() { close(confirmed) })
	cmd, stderr := killed.asking(func(op string) {
		if op == "root.release" {
			reached()
			<-dead
		}
	}).start("apply")
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	select {
	case <-confirmed:
	case err := <-ended:
		t.Fatalf("the job ended early: %v\n%s", err, stderr)
	}
	killed.killAll(cmd.Process.Pid)
	close(dead)
	if err := <-ended; err == nil {
		t.Fatal("the job was not killed")
	}
	lock := regexp.MustCompile(`force-unlock \S+`).FindString(bob.says(tfhosts.ExitLocked, "apply -lock-timeout=0s", link))
	if res := bob.tfHosts("status"); !strings.Contains(res.stdout+res.stderr, link) {
		t.Errorf("status does not show the lock:\n%s%s", res.stdout, res.stderr)
	}
	if res := bob.tfHosts(strings.Fields(lock)...); res.code == 0 || !strings.Contains(res.stderr, "admin") {
		t.Errorf("Bob does not learn who can release the lock: exit %d\n%s", res.code, res.stderr)
	}
	ann.says(0, lock)
	ann.git("revert", "--no-edit", "HEAD")
	ann.git("push", "-q")
	if res := tm.runner().tfHosts("apply"); res.code != 0 { // OpenTofu may have stored that the node was being replaced
		if res.code != tfhosts.ExitNodesFailed || !strings.Contains(res.stderr, "--redeploy") {
			t.Fatalf("apply after the revert: exit %d\n%s", res.code, res.stderr)
		}
		tm.runner().says(0, "apply --redeploy drifted")
	}
	tm.wantRuns(tm.web, web4, "4")

	t.Log("a runner notices drift at its first look, also beside a change that is not deployed")
	tm.on(tm.db, "echo changed >/etc/motd")
	tm.runner().says(tfhosts.ExitChanges, "status", "motd")
	tm.on(tm.db, "echo hello >/etc/motd; nix-env -p /nix/var/nix/profiles/system --set "+db1.Out+" && "+db1.Out+"/bin/switch-to-configuration switch")
	tm.runner().says(tfhosts.ExitChanges, "status", "drifted")
	db3 := ann.merge("db", "3", nil)
	tm.runner().says(tfhosts.ExitChanges, "drift", "drifted")
	tm.runner().says(0, "apply")
	tm.wantRuns(tm.db, db3, "3")

	t.Log("the next merge does not undo a rollback")
	bob.git("pull", "-q", "--rebase")
	bob.says(0, "rollback web --to "+web2.Out)
	db4 := ann.merge("db", "4", nil)
	ann.says(0, "plan", "bob@")
	if res := tm.runner().tfHosts("apply", "--redeploy", "drifted"); !strings.Contains(res.stderr, "bob@") {
		t.Errorf("the job does not name the rollback:\n%s", res.stderr)
	}
	tm.runner().says(0, "apply --on !web")
	tm.wantRuns(tm.web, web2, "2")
	tm.wantRuns(tm.db, db4, "4")

	t.Log("somebody resumes with a new system; it fails, and another runner tries it again")
	ann.merge("web", "6", map[string]string{"bad.service": fleettest.FailingUnit()})
	tm.runner().says(tfhosts.ExitNodesFailed, "apply --allow resume")
	web7 := ann.merge("web", "7", nil)
	tm.runner().says(0, "apply --on-failed")
	tm.wantRuns(tm.web, web7, "7")

	t.Log("a mistyped address does not start a second state")
	member{tm.runner().with("TF_HTTP_ADDRESS=" + tm.address + "s")}.says(tfhosts.ExitLostState, "apply")
	if ran := tm.on(tm.db, "cat /root/ran"); strings.Count(ran, "x") != 1 {
		t.Errorf("the command has run again: %q", ran)
	}

	t.Log("the state is deleted; an older copy does not replace it")
	ann.says(0, "apply")
	if err := os.Remove(filepath.Join(tm.states, "team/fleet/head")); err != nil {
		t.Fatal(err)
	}
	tm.runner().says(tfhosts.ExitLostState, "apply")
	if res := bob.tfHosts("state", "restore"); res.code == 0 || !strings.Contains(res.stderr, "newer") {
		t.Errorf("restoring an older copy: exit %d\n%s", res.code, res.stderr)
	}
	ann.says(0, "state restore")
	tm.runner().says(0, "plan -detailed-exitcode")
}
