package main

import (
	"crypto/sha256"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
)

// stepsOnWeb1 returns a circuit. Each step is its name, its type and the arguments, which are separated by semicolons.
func stepsOnWeb1(name, user string, steps ...string) string {
	text := fmt.Sprintf("circuit %q {\n  hosts = { web1 = \"{web1}\" }\n  ssh {\n    user = %q\n    become = %t\n    private_key_file = \"{key}\"\n  }\n", name, user, user == "deploy")
	for _, s := range steps {
		w := strings.SplitN(s, " ", 3)
		text += fmt.Sprintf("  step %q {\n    %s {\n%s\n    }\n  }\n", w[0], w[1], strings.ReplaceAll(w[2], ";", "\n"))
	}
	return text + "}\n"
}

// shownFor returns the lines of a plan about one step.
func shownFor(plan, step string) string {
	_, rest, _ := strings.Cut(plan, "+ "+step+": ")
	lines := strings.Split(rest, "\n")
	n := 1
	for n < len(lines) && strings.HasPrefix(lines[n], "      ") {
		n++
	}
	return strings.Join(lines[:n], "\n")
}

func TestSlowFirstPlanReadsTheHost(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	r.on("web1", `umask 022; mkdir -p /srv/closed; cd /srv; useradd -s /bin/sh ada; ln -s one link
echo old-text >public; echo same >same; echo a=1 >lines
for f in private closed/file wo sensitive local; do echo SECRET-old >$f; done
for f in privatelines sensitivelines; do echo a=SECRET-old >$f; done
chmod 600 private privatelines; chmod 700 closed`)
	circuit := func(t *testing.T, text string) *circuitRig {
		r.on("web1", "rm -f /nix/var/tf-hosts-history") // each row has a new state
		own := &circuitRig{rig: newRig(t, r.fleet), hosts: r.hosts}
		own.knowHosts()
		own.more = r.more
		own.circuit("web.circuit.hcl", text)
		return own
	}

	t.Run("differences", func(t *testing.T) {
		r := circuit(t, "variable \"secret\" {\n  sensitive = true\n}\nvariable \"wo\" {\n  ephemeral = true\n}\n"+stepsOnWeb1("web", "deploy",
			`public file path = "/srv/public"; content = "new-text\n"; owner = "ada"`,
			`private file path = "/srv/private"; content = "x"`,
			`closed file path = "/srv/closed/file"; content = "x"`,
			`wo file path = "/srv/wo"; content_wo = var.wo`,
			`sensitive file path = "/srv/sensitive"; content = var.secret`,
			`local file path = "/srv/local"; source = "local"; mode = "0600"`,
			`same file path = "/srv/same"; content = "same\n"`,
			`absent file path = "/srv/absent"; content = "x"`,
			`later file path = "/srv/later"; content = conn3x_file.web__absent[each.key].revision`,
			`dir directory path = "/srv/closed"; owner = "ada"`,
			`link link path = "/srv/link"; target = "two"`,
			`user user name = "ada"; shell = "/bin/bash"`,
			`package package name = "bash"`,
			`line line path = "/srv/lines"; regexp = "^a="; line = "a=2"`,
			`privateline line path = "/srv/privatelines"; regexp = "^a="; line = "a=2"`,
			`sensitiveline line path = "/srv/sensitivelines"; regexp = "^a="; line = "a=${var.secret}"`,
			`command command command = "true"; unless = "touch /srv/checked"`,
		))
		r.circuit("local", "SECRET-new\n")
		var trips atomic.Int64
		counted := r.asking(func(string) { trips.Add(1) }).with("TF_VAR_secret=SECRET-new", "TF_VAR_wo=SECRET-new")
		markdown := filepath.Join(r.dir, "plan.md")
		before := r.sshCount(r.hosts["web1"]).Accepted
		planned := counted.want(0, "plan", "--markdown", markdown, "-out=saved")
		if logins := r.sshCount(r.hosts["web1"]).Accepted - before; trips.Load() != 1 || logins != 1 {
			t.Errorf("%d round trips and %d logins, want 1 of each", trips.Load(), logins)
		}
		for step, want := range map[string][]string{
			"public": {`"root" → "ada"`, "-old-text", "+new-text"}, "private": {`"0600" → "0644"`, "content:"}, "dir": {`"root" → "ada"`},
			"closed": {"content:"}, "wo": {"content:"}, "sensitive": {"content:"}, "local": {"content:"}, "privateline": {"line:"}, "sensitiveline": {"line:"},
			"link": {`"one" → "two"`}, "user": {`"/bin/sh" → "/bin/bash"`}, "line": {`"a=1" → "a=2"`}, "same": {"as wanted"}, "package": {"as wanted"},
		} {
			for _, text := range want {
				if got := shownFor(planned.stdout, step); !strings.Contains(got, text) {
					t.Errorf("the step %s lacks %s:\n%s", step, text, got)
				}
			}
		}
		if got := shownFor(planned.stdout, "absent") + shownFor(planned.stdout, "later"); strings.Contains(got, "(") {
			t.Errorf("new files have a note: %s", got)
		}
		if got := readFile(t, markdown); !strings.Contains(got, "mode, content") || strings.Contains(got, "old-text") {
			t.Errorf("want the names of the differences, and no values:\n%s", got)
		}
		if got := r.on("web1", "ls -d /srv/checked /var/lib/tf-hosts 2>/dev/null || :"); got != "" {
			t.Errorf("the plan has made %s", got)
		}
		counted.want(0, "plan", "-refresh=false")
		if trips.Load() != 1 {
			t.Error("a plan with -refresh=false has read the host")
		}

		inJSON, applied := counted.want(0, "plan", "-json"), counted.want(0, "apply", "saved")
		wantInOrder(t, applied.stderr, "+ public: ", "-old-text")
		if shown := fmt.Sprint(planned.stdout, planned.stderr, inJSON.stdout, inJSON.stderr, applied.stdout, applied.stderr); strings.Contains(shown, "SECRET") {
			t.Errorf("a secret is shown:\n%s", shown)
		}
		err := filepath.WalkDir(r.dir, func(path string, d os.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			b, err := os.ReadFile(path)
			for _, read := range []string{"SECRET-old", fmt.Sprintf("%x", sha256.Sum256([]byte("SECRET-old\n")))} {
				if strings.Contains(string(b)+unzipped(b), read) {
					t.Errorf("%s contains %s", path, read)
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	})

	t.Run("unit of somebody else", func(t *testing.T) {
		r := circuit(t, stepsOnWeb1("web", "deploy", `shop timer name = "shop"; on_calendar = "2099-01-01"; command = "true"`))
		const unit = "/etc/systemd/system/shop.service"
		r.on("web1", `printf '[Service]\nExecStart=sleep infinity\n' >`+unit)
		web := r.hosts["web1"]
		pass := []string{"pass", "--host", "ssh://deploy@" + web.Addr(), "--key-file", r.fleet.KeyFile(), "--host-key", web.HostKey(), "circuits"}
		for _, args := range [][]string{{"plan"}, {"apply"}, {"apply", "-refresh=false"}, pass} {
			if res := r.tfHosts(args...); res.code == 0 || !strings.Contains(res.stdout+res.stderr, unit) {
				t.Errorf("%q: exit %d, want a failure that names the unit:\n%s", args, res.code, res.stderr)
			}
		}
		r.on("web1", "grep infinity "+unit)
		r.circuit("import.tf", "import {\n  to = conn3x_timer.web__shop[\"web1\"]\n  id = \"deploy@{web1}:timer:shop\"\n}\n")
		r.want(0, "apply")
		r.on("web1", "grep ExecStart=true "+unit)
	})

	t.Run("host and login that do not exist yet", func(t *testing.T) {
		key := strings.TrimSpace(readFile(t, r.fleet.KeyFile()+".pub"))
		own := strings.Replace(stepsOnWeb1("own", "grace", `file file path = "/home/grace/x"; content = "x"`), "    file {", "    depends_on = [conn3x_authorized_key.web__key]\n    file {", 1)
		text := stepsOnWeb1("web", "deploy", `user user name = "grace"`, fmt.Sprintf(`key authorized_key user = "grace"; key = %q`, key)) + own
		mute, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer mute.Close()
		down := strings.NewReplacer(`"{web1}"`, fmt.Sprintf(`{ address = "127.0.0.1", port = %d }`, mute.Addr().(*net.TCPAddr).Port), "ssh {", "ssh {\ntimeout = \"90m\"")
		r := circuit(t, text+"resource \"terraform_data\" \"address\" {\n  input = \"127.0.0.1\"\n}\n"+
			strings.Replace(stepsOnWeb1("later", "deploy", `file file path = "/x"; content = "x"`), `"{web1}"`, "terraform_data.address.output", 1)+
			down.Replace(stepsOnWeb1("down", "deploy", `file file path = "/x"; content = "x"`)))
		if got := r.want(0, "plan").stdout; strings.Count(got, "not read") != 3 {
			t.Errorf("want three logins that were not read:\n%s", got)
		}
		r.circuit("web.circuit.hcl", text)
		r.want(0, "apply") // the refusal in its plan does not count
	})
}
