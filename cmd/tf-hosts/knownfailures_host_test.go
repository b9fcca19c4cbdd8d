package main

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Rows of contributing/known-failures.md that can share hosts. The names are what users of other tools
// saw.
func TestSlowKnownFailures(t *testing.T) {
	t.Parallel()
	const password = "sudo-secret-that-must-not-show"
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{
		{Name: "one", Users: []fleettest.User{
			{Name: "deploy", Sudo: fleettest.SudoNoPassword}, {Name: "careful", Sudo: fleettest.SudoPassword, Password: password},
		}},
		{Name: "two"},
		{Name: "three"},
	}})
	whole := newRig(t, fleet)
	names := make([]string, 0, len(fleet.Hosts))
	for _, h := range fleet.Hosts {
		whole.onHost("prod."+h.Name, h)
		names = append(names, "prod."+h.Name)
	}
	one, two, three := fleet.Hosts[0], fleet.Hosts[1], fleet.Hosts[2]
	n := 0
	next := func(r *rig, node string) *fleettest.Closure {
		n++
		return r.system(node, fleettest.ClosureSpec{Version: fmt.Sprint(n)})
	}
	redeployed := func(t *testing.T, r *rig, node string, h *fleettest.Host) {
		t.Helper()
		c := next(r, node)
		r.want(0, "apply")
		r.wantVerdicts(deployed(node))
		r.wantRuns(h, c, fmt.Sprint(n))
	}

	whole.row(t, "one host after the other", func(t *testing.T, r *rig) {
		for _, name := range names {
			next(r, name)
		}
		var met atomic.Int32
		all := make(chan struct{})
		r.asking(func(op string) {
			if op != "activate.wait" {
				return
			}
			if int(met.Add(1)) == len(names) {
				close(all)
			}
			select {
			case <-all:
			case <-time.After(time.Minute):
				t.Error("no other host activates beside this one")
			}
		}).want(0, "apply", "--batch-size=100%")
		r.wantVerdicts(deployed(names...))
	})

	whole.row(t, "the evaluation eats the memory", func(t *testing.T, r *rig) {
		dir := t.TempDir()
		nix, err := exec.LookPath("nix-instantiate")
		if err != nil {
			t.Fatal(err)
		}
		script(t, dir, "nix-instantiate", `case $* in *build.toplevel*) ;; *) exec `+nix+` "$@" ;; esac
			[ ! -e '`+dir+`/deploying' ] || echo during the apply >>'`+dir+`/log'
			mkdir '`+dir+`/running.'$$; set -- '`+dir+`'/running.* -- "$@"
			n=0; until [ "$1" = -- ]; do n=$((n + 1)); shift; done; shift; echo $n >>'`+dir+`/log'
			`+nix+` "$@"; code=$?; rmdir '`+dir+`/running.'$$; exit $code`)
		own := r.with("PATH=" + dir + ":" + os.Getenv("PATH"))
		// evaluations checks how many evaluations ran at the same time.
		evaluations := func(want int) {
			t.Helper()
			log, err := os.ReadFile(filepath.Join(dir, "log"))
			if err != nil {
				t.Fatal(err)
			}
			lines := strings.Fields(string(log))
			if len(lines) != want {
				t.Errorf("evaluations: %q, want %d, one a node, and none during the apply", log, want)
			}
			for _, line := range lines {
				if n, err := strconv.Atoi(line); err != nil || n > runtime.NumCPU() {
					t.Errorf("evaluations: %s at once, want no more than cores", line)
				}
			}
		}
		for _, name := range names {
			next(r, name)
		}
		own.asking(func(string) {
			if err := os.WriteFile(filepath.Join(dir, "deploying"), nil, 0o600); err != nil {
				t.Error(err)
			}
		}).want(0, "apply")
		r.wantVerdicts(deployed(names...))
		evaluations(len(names))

		if err := os.Remove(filepath.Join(dir, "deploying")); err != nil {
			t.Fatal(err)
		}
		for i := range 6 { // a plan connects to no host
			name := fmt.Sprintf("more.n%d", i)
			next(r, name)
			r.nodes[name]["host"] = fmt.Sprintf("127.0.1.%d", i)
			defer delete(r.nodes, name)
		}
		own.want(2, "plan", "--", "-detailed-exitcode")
		evaluations(len(names) + len(r.nodes))
	})

	whole.row(t, "sudo: a terminal is required", func(t *testing.T, r *rig) {
		r.nodes["prod.one"]["username"] = "careful"
		c := next(r, "prod.one")
		r.want(tfhosts.ExitNodesFailed, "apply")
		r.wantVerdicts(map[string]tfhosts.Status{"prod.one": tfhosts.AuthFailed})
		v := r.record().Nodes["prod.one"]
		if !strings.Contains(v.Message, "password is required") || !strings.Contains(v.Message, "become_password_file") {
			t.Errorf("verdict = %+v, want the reason and the setting that helps", v)
		}
		r.writeFile("sudo-password", password+"\n")
		r.nodes["prod.one"]["runner"] = map[string]any{"become_password_file": "sudo-password"}
		res := r.want(0, "apply")
		r.wantVerdicts(deployed("prod.one"))
		r.wantRuns(one, c, fmt.Sprint(n))
		if strings.Contains(res.stderr+res.stdout, password) {
			t.Error("the sudo password shows in the output")
		}
	})

	whole.row(t, "run0 and doas do not fit", func(t *testing.T, r *rig) {
		const doas = "#!/bin/sh\n# doas knows -n and -u, and no flag of sudo's.\n[ \"$1\" = -n ] && [ \"$2\" = -u ] && [ \"$3\" = root ] || { echo 'usage: doas [-n] [-u user] command' >&2; exit 1; }\n" +
			"shift 3; case $1 in -*) echo usage >&2; exit 1 ;; esac; echo used >>/tmp/doas-was-used; exec sudo -n \"$@\"\n"
		if err := one.WriteFile(t.Context(), "/usr/local/bin/doas", doas, 0o755); err != nil {
			t.Fatal(err)
		}
		r.nodes["prod.one"]["username"] = "deploy"
		r.nodes["prod.one"]["runner"] = map[string]any{"become": []string{"/usr/local/bin/doas", "-n", "-u", "root"}}
		redeployed(t, r, "prod.one", one)
		if _, err := one.Exec(t.Context(), "test", "-s", "/tmp/doas-was-used"); err != nil {
			t.Error("the host was deployed without the command of the setup")
		}
	})

	whole.row(t, "the build needs root", func(t *testing.T, r *rig) {
		// The host accepts sudo, but on this machine no program may become root.
		dir := t.TempDir()
		for _, name := range []string{"sudo", "doas", "run0", "su", "pkexec"} {
			script(t, dir, name, "touch '"+dir+"/became'; exit 1")
		}
		delete(r.nodes["prod.one"], "runner")
		n++
		c := r.system("prod.one", fleettest.ClosureSpec{Version: fmt.Sprint(time.Now().UnixNano()), Marker: fmt.Sprint(n)}) // never built before
		own := r.with("PATH=" + dir + ":" + os.Getenv("PATH"))
		own.want(2, "plan", "--", "-detailed-exitcode")
		own.want(0, "apply")
		r.wantVerdicts(deployed("prod.one"))
		r.wantRuns(one, c, fmt.Sprint(n))
		if _, err := os.Stat(filepath.Join(dir, "became")); err == nil {
			t.Error("plan or apply asked to become root here")
		}
	})

	whole.row(t, "host:port is taken for a name", func(t *testing.T, r *rig) {
		r.nodes["prod.two"]["host"] = two.Addr() + ":2222"
		if res := r.want(tfhosts.ExitUsage, "plan"); !strings.Contains(res.stderr, `"Port"`) {
			t.Errorf("the error does not mention the option Port:\n%s", res.stderr)
		}
		r.nodes["prod.two"]["host"], r.nodes["prod.two"]["ssh_opts"] = two.Addr(), []string{"Port=2222"}
		if _, err := two.Shell(t.Context(), "echo Port 2222 >/etc/ssh/sshd_config.d/01-port.conf; systemctl restart ssh"); err != nil {
			t.Fatal(err)
		}
		defer func() {
			if _, err := two.Shell(t.Context(), "rm /etc/ssh/sshd_config.d/01-port.conf; systemctl restart ssh"); err != nil {
				t.Error(err)
			}
		}()
		redeployed(t, r, "prod.two", two)
	})

	whole.row(t, "a changed host or port is not redeployed", func(t *testing.T, r *rig) {
		delete(r.nodes["prod.two"], "ssh_opts")
		r.want(2, "plan", "--", "-detailed-exitcode")
		r.want(0, "apply")
		r.wantVerdicts(map[string]tfhosts.Status{"prod.two": tfhosts.Unchanged})
		// The node moves to another machine.
		c := next(r, "prod.two")
		delete(r.nodes, "prod.three")
		r.onHost("prod.two", three)
		r.want(0, "apply")
		r.wantVerdicts(deployed("prod.two"))
		r.wantRuns(three, c, fmt.Sprint(n))
		r.onHost("prod.two", two)
		r.onHost("prod.three", three)
		next(r, "prod.three")
		r.want(0, "apply")
		r.wantVerdicts(deployed("prod.two", "prod.three"))
		r.want(0, "plan", "--", "-detailed-exitcode")
	})

	whole.row(t, "~ and relative paths", func(t *testing.T, r *rig) {
		key, err := os.ReadFile(fleet.KeyFile())
		if err == nil {
			err = os.MkdirAll(filepath.Join(r.dir, "my keys"), 0o700)
		}
		if err != nil {
			t.Fatal(err)
		}
		r.writeFile("my keys/a key", string(key))
		for _, path := range []string{"my keys/a key", "~/my keys/a key"} { // HOME is the folder of the setup
			r.nodes["prod.three"]["key_file"] = path
			redeployed(t, r, "prod.three", three)
		}
	})

	whole.row(t, "a relative path means another file in another mode", func(t *testing.T, r *rig) {
		// The directory where the program starts has files with the same names.
		elsewhere := t.TempDir()
		if err := os.CopyFS(elsewhere, os.DirFS(filepath.Join(r.dir, "systems", "prod-two"))); err != nil {
			t.Fatal(err)
		}
		if err := os.MkdirAll(filepath.Join(elsewhere, "systems"), 0o700); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"prod-one", "prod-two", "prod-three"} {
			if _, err := fleettest.NewClosure(filepath.Join(elsewhere, "systems", name), fleettest.ClosureSpec{Name: name, Version: "another"}); err != nil {
				t.Fatal(err)
			}
		}
		for _, args := range [][]string{{"plan", "--", "-detailed-exitcode"}, {"apply"}} {
			cmd, _, stderr := r.command(args...)
			cmd.Dir = elsewhere
			if err := cmd.Run(); err != nil {
				t.Errorf("%q from another folder: %v\n%s", args, err, stderr)
			}
		}
		r.wantVerdicts(map[string]tfhosts.Status{})
	})

	whole.row(t, "no ProxyCommand, no ssh options", func(t *testing.T, r *rig) {
		used := filepath.Join(t.TempDir(), "used")
		r.nodes["prod.three"]["ssh_opts"] = []string{"ProxyCommand=bash -c 'echo used >>" + used + "; exec 3<>/dev/tcp/%h/%p; cat <&3 & exec cat >&3'"}
		before := r.sshCount(three)
		redeployed(t, r, "prod.three", three)
		after := r.sshCount(three)
		lines, err := os.ReadFile(used)
		if got := strings.Count(string(lines), "used\n"); err != nil || got == 0 || got != after.Connections-before.Connections {
			t.Errorf("the command made %d of %d connections (%v), want all, the copy's too", got, after.Connections-before.Connections, err)
		}
	})

	whole.row(t, "a prebuilt path needs nix to plan", func(t *testing.T, r *rig) {
		c := next(r, "prod.two")
		if err := c.Build(t.Context()); err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			delete(r.nodes, name)
		}
		r.onHost("prod.two", two)
		r.nodes["prod.two"]["nixos_conf"] = c.Out
		res := r.with("PATH="+t.TempDir()).want(2, "plan", "--verbose", "--", "-detailed-exitcode")
		if !strings.Contains(res.stdout, c.Out) {
			t.Errorf("the plan does not name %s:\n%s", c.Out, res.stdout)
		}
		r.want(0, "apply")
		r.wantVerdicts(deployed("prod.two"))
		r.wantRuns(two, c, fmt.Sprint(n))
	})

	whole.row(t, "a reading command changes the state", func(t *testing.T, r *rig) {
		r.nodes["prod.two"]["ssh_opts"] = []string{"ConnectTimeout=9"} // there is something to do
		before, state := tree(t, filepath.Join(r.dir, "states")), r.backendState().Raw
		verbs := []string{
			"plan", "show", "output", "validate", "graph", "state-list", "state-show prod.two", "state-pull", "drift", "status", "history prod.two", "doctor",
		}
		for _, verb := range verbs {
			r.want(0, strings.Fields(verb)...)
			if diff := cmp.Diff(before, tree(t, filepath.Join(r.dir, "states"))); diff != "" {
				t.Fatalf("%q changed what the state server keeps (-want +got):\n%s", verb, diff)
			}
		}
		r.want(2, "plan", "-detailed-exitcode")
		if got := r.backendState().Raw; got != state {
			t.Errorf("the state is\n%s\nwant\n%s", got, state)
		}
	})
}

// script writes a shell script with this name. It is used instead of the program if dir comes first
// on PATH.
func script(t *testing.T, dir, name, script string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
}

// tree returns the content of each file below dir, except for the locks, which the doctor takes.
func tree(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || d.Name() == "lock" {
			return err
		}
		b, err := os.ReadFile(path)
		files[path] = string(b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}
