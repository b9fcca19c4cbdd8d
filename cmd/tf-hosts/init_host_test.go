package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// newcomer is an ordinary user of this machine, who has a flake in a Git repository and nothing else.
// Nix works through its daemon, as on most machines.
type newcomer struct {
	t       *testing.T
	repo    string
	environ []string
}

// standIns has the stand-ins for colmena, and for the Nix libraries of colmena and deploy-rs.
const standIns = "../../internal/setup/testdata/tools"

const newcomerID = 27182 // has no entry in /etc/passwd, so that HOME counts

func newNewcomer(t *testing.T, fleet *fleettest.Fleet) *newcomer {
	t.Helper()
	top, err := os.MkdirTemp("", "newcomer")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(top); err != nil {
			t.Error(err)
		}
	})
	home, bin := filepath.Join(top, "home"), filepath.Join(top, "bin")
	n := &newcomer{t: t, repo: filepath.Join(home, "fleet")}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, argv := range [][]string{
		{"chmod", "755", top},
		{"install", "-D", self, filepath.Join(bin, "tf-hosts")},
		{"install", tofutest.Engine(t).Path, filepath.Join(bin, "tofu")},
		{"install", "-D", "-m600", fleet.KeyFile(), filepath.Join(home, ".ssh/id_ed25519")},
		{"mkdir", n.repo},
		{"cp", "-r", standIns, filepath.Join(n.repo, "tools")},
		{"cp", "-rT", standIns, bin},
	} {
		if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%q: %v\n%s", argv, err, out)
		}
	}
	socket := filepath.Join(top, "nix.socket")
	daemon := exec.Command("nix-daemon")
	daemon.Env = append(append(os.Environ(), fleettest.NixEnv()...), "NIX_DAEMON_SOCKET_PATH="+socket)
	if err := daemon.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = daemon.Process.Signal(syscall.SIGTERM)
		_ = daemon.Wait() // it was ended
	})
	eventually(t, time.Minute, "the Nix daemon", func() bool { _, err := os.Stat(socket); return err == nil })

	n.environ = []string{
		asMain + "=1", "HOME=" + home, "PATH=" + bin + ":/usr/bin:/bin", "TERM=dumb",
		"NIX_REMOTE=daemon", "NIX_DAEMON_SOCKET_PATH=" + socket,
	}
	return n
}

// system adds the system of a host to the repository, in the directory with its name.
func (n *newcomer) system(name, version string) *fleettest.Closure {
	n.t.Helper()
	c, err := fleettest.NewClosure(filepath.Join(n.repo, name), fleettest.ClosureSpec{Name: name, Version: version})
	if err == nil {
		err = c.Instantiate(n.t.Context())
	}
	if err != nil {
		n.t.Fatal(err)
	}
	return c
}

// flake writes flake.nix, and gives everything to the user and to Git.
func (n *newcomer) flake(text string) {
	n.t.Helper()
	if err := os.WriteFile(filepath.Join(n.repo, "flake.nix"), []byte(text), 0o644); err != nil {
		n.t.Fatal(err)
	}
	if out, err := exec.Command("chown", "-R", fmt.Sprintf("%d:%d", newcomerID, newcomerID), filepath.Dir(n.repo)).CombinedOutput(); err != nil {
		n.t.Fatalf("chown: %v\n%s", err, out)
	}
	for _, args := range [][]string{{"init", "-q"}, {"add", "-A"}} {
		if out, err := n.command("git", args...).CombinedOutput(); err != nil {
			n.t.Fatalf("git %q: %v\n%s", args, err, out)
		}
	}
}

func (n *newcomer) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command("env", append([]string{name}, args...)...) // env finds the program in the user's PATH
	cmd.Dir, cmd.Env = n.repo, n.environ
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: newcomerID, Gid: newcomerID}}
	return cmd
}

// types runs a command line, which must succeed, and returns what it printed.
func (n *newcomer) types(line string) string {
	n.t.Helper()
	words := strings.Fields(line)
	out, err := n.command(words[0], words[1:]...).CombinedOutput()
	if err != nil {
		n.t.Fatalf("%s: %v\n%s", line, err, out)
	}
	return string(out)
}

// typesOnTerminal is types on a terminal. Each answer is typed when the program has printed its question.
func (n *newcomer) typesOnTerminal(line string, answers ...[2]string) string {
	n.t.Helper()
	words := strings.Fields(line)
	cmd := n.command(words[0], words[1:]...)
	master, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 40, Cols: 100})
	if err != nil {
		n.t.Fatal(err)
	}
	defer master.Close()
	var shown watched
	read := make(chan struct{})
	go func() {
		defer close(read)
		_, _ = io.Copy(&shown, master) // ends with EIO when the program does
	}()
	answered := 0
	for _, a := range answers {
		eventually(n.t, time.Minute, fmt.Sprintf("the question %q", a[0]), func() bool {
			at := strings.Index(shown.String()[answered:], a[0])
			if at >= 0 {
				answered += at + len(a[0])
			}
			return at >= 0
		})
		if _, err := io.WriteString(master, a[1]+"\n"); err != nil {
			n.t.Fatal(err)
		}
	}
	err = cmd.Wait()
	<-read
	if err != nil {
		n.t.Fatalf("%s: %v\n%s", line, err, shown.String())
	}
	return shown.String()
}

// wantDeployed checks that both hosts run the systems of the flake, and that nothing is left to do.
func (n *newcomer) wantDeployed(fleet *fleettest.Fleet, systems []*fleettest.Closure, version string) {
	n.t.Helper()
	for i, c := range systems {
		(&rig{t: n.t}).wantRuns(fleet.Hosts[i], c, version)
	}
	n.types("tf-hosts plan -detailed-exitcode")
}

// A flake of two hosts becomes two deployed hosts with two commands, wherever the flake has its addresses.
func TestSlowFromFlakeToHosts(t *testing.T) {
	t.Parallel()
	admin := []fleettest.User{{Name: "admin", Sudo: fleettest.SudoNoPassword}}
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "web1", Users: admin}, {Name: "db1", Users: admin}}})
	web1, db1 := fleet.Hosts[0], fleet.Hosts[1]
	pins := func(n *newcomer) {
		n.t.Helper()
		text, err := os.ReadFile(filepath.Join(n.repo, "tf-hosts.json"))
		if err != nil {
			n.t.Fatal(err)
		}
		for _, h := range fleet.Hosts {
			if key := strings.Join(strings.Fields(h.HostKey())[:2], " "); !bytes.Contains(text, []byte(key)) {
				n.t.Errorf("the key of %s is not pinned in:\n%s", h.Name, text)
			}
		}
	}

	t.Run("nixosConfigurations", func(t *testing.T) {
		n := newNewcomer(t, fleet)
		systems := []*fleettest.Closure{n.system("web1", "1"), n.system("db1", "1")}
		n.flake(`{ outputs = { self }: { nixosConfigurations = { web1 = import ./web1; db1 = import ./db1; laptop = { }; }; }; }`)
		if out, err := n.command("tf-hosts", "init").CombinedOutput(); err == nil || !strings.Contains(string(out), "--host db1=db1 --host laptop=laptop --host web1=web1") {
			t.Errorf("without a terminal: %v\n%s", err, out)
		}
		n.typesOnTerminal("tf-hosts init",
			[2]string{"address of db1 [db1]:", "no address"}, [2]string{"address of db1 [db1]:", db1.Addr()},
			[2]string{"address of laptop [laptop]:", "-"}, [2]string{"address of web1 [web1]:", "admin@" + web1.Addr()})
		pins(n)
		n.types("tf-hosts apply")
		n.wantDeployed(fleet, systems, "1")
	})

	t.Run("colmena", func(t *testing.T) {
		n := newNewcomer(t, fleet)
		systems := []*fleettest.Closure{n.system("web1", "2"), n.system("db1", "2")}
		n.flake(fmt.Sprintf(`{
  outputs = { self }: let
    node = file: deployment: { config = (import file).config // { inherit deployment; }; };
  in {
    colmenaHive.nodes = {
      web1 = node ./web1 { targetHost = %q; targetUser = "admin"; tags = [ "web" ]; };
      db1 = node ./db1 { targetHost = %q; targetUser = "root"; };
    };
  };
}`, web1.Addr(), db1.Addr()))
		n.types("tf-hosts init")
		pins(n)
		n.types("tf-hosts apply")
		n.wantDeployed(fleet, systems, "2")
		n.types("tf-hosts exec --on @web -- true")

		// Somebody switches a host by hand. The plan shows that, and the apply undoes it.
		if _, err := db1.Shell(t.Context(), "nix-env -p /nix/var/nix/profiles/system --rollback && /nix/var/nix/profiles/system/bin/switch-to-configuration switch"); err != nil {
			t.Fatal(err)
		}
		if out := n.types("tf-hosts plan"); !regexp.MustCompile(`(?m)^db1 .*drifted`).MatchString(out) {
			t.Errorf("the plan does not show the host:\n%s", out)
		}
		n.types("tf-hosts apply")
		n.wantDeployed(fleet, systems, "2")
	})

	// One host is down when the setup is created.
	t.Run("deploy-rs", func(t *testing.T) {
		n := newNewcomer(t, fleet)
		systems := []*fleettest.Closure{n.system("web1", "3"), n.system("db1", "3")}
		n.flake(fmt.Sprintf(`{
  outputs = { self }: let activate = import ./tools/activate.nix; in {
    deploy = {
      sshUser = "admin";
      nodes.web1 = { hostname = %q; remoteBuild = true; profiles.system.path = activate.nixos (import ./web1); };
      nodes.db1 = { hostname = "db1"; sshOpts = [ "-o" "HostName=%s" ]; profiles.os.path = activate.nixos (import ./db1); };
    };
  };
}`, web1.Addr(), db1.Addr()))
		if err := db1.Cut(t.Context()); err != nil {
			t.Fatal(err)
		}
		if out := n.types("tf-hosts init"); !strings.Contains(out, "tf-hosts init\n") && !strings.Contains(out, "tf-hosts init;") {
			t.Errorf("init does not explain how to pin the key of db1:\n%s", out)
		}
		if err := db1.Restore(t.Context()); err != nil {
			t.Fatal(err)
		}
		n.types("tf-hosts init")
		pins(n)
		n.types("tf-hosts apply")
		n.wantDeployed(fleet, systems, "3")
	})

	t.Run("apply without a setup", func(t *testing.T) {
		n := newNewcomer(t, fleet)
		systems := []*fleettest.Closure{n.system("web1", "4"), n.system("db1", "4")}
		n.flake(fmt.Sprintf(`{
  outputs = { self }: let
    node = file: targetHost: { toplevel = (import file).config.system.build.toplevel; deployment = { inherit targetHost; }; };
  in {
    colmena = { web1 = node ./web1 %q; db1 = node ./db1 %q; };
  };
}`, web1.Addr(), db1.Addr()))
		if out, err := n.command("tf-hosts", "apply").CombinedOutput(); err == nil || !strings.Contains(string(out), "hint: create it from your flake: tf-hosts init") {
			t.Errorf("without a terminal: %v\n%s", err, out)
		}
		n.typesOnTerminal("tf-hosts apply", [2]string{`"yes"`, "yes"}, [2]string{`"yes"`, "yes"}) // to create the setup, and to apply
		n.wantDeployed(fleet, systems, "4")
	})
}

// After init, every change is made in the flake alone.
func TestSlowHostsFollowTheFlake(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "one"}, {Name: "two"}, {Name: "three"}}})
	one, two, three := fleet.Hosts[0], fleet.Hosts[1], fleet.Hosts[2]
	n, r := newNewcomer(t, fleet), &rig{t: t}
	hive := func(nodes string, args ...any) {
		n.flake(`{ outputs = { self }: let
  node = file: deployment: { toplevel = (import file).config.system.build.toplevel; inherit deployment; };
in { colmenaHive = import ./tools/eval.nix { rawHive = {` + fmt.Sprintf(nodes, args...) + `}; }; }; }`)
	}
	fails := func(code int, line string) {
		t.Helper()
		cmd := n.command("tf-hosts", strings.Fields(line)...)
		if out, err := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != code {
			t.Fatalf("%s: %v, want exit %d\n%s", line, err, code, out)
		}
	}
	wantPlan := func(want string) {
		t.Helper()
		n.types("tf-hosts plan -out=../plan")
		out, err := n.command("tf-hosts", "show", "-json", "../plan").Output()
		var changes []string
		for _, c := range gjson.GetBytes(out, "resource_changes").Array() {
			if action := c.Get("change.actions.0").Str; action != "no-op" {
				changes = append(changes, action+" "+c.Get("index").Str+" "+c.Get("change.after.triggers_replace.1").Str)
			}
		}
		if got := strings.TrimSpace(strings.Join(changes, ", ")); err != nil || got != want {
			t.Fatalf("the plan has %q, want %q; %v", got, want, err)
		}
	}
	web := n.system("web", "1")
	hive(`web = node ./web { targetHost = %q; };`, one.Addr())
	n.types("tf-hosts init")
	n.types("tf-hosts apply")
	r.wantRuns(one, web, "1")
	setupFile := readFile(t, filepath.Join(n.repo, "tf-hosts.json"))

	// A new host, with a tag and a key.
	db := n.system("db", "1")
	const dbNode = `db = node ./db { targetHost = %q; tags = [ "data" ]; keys.token.text = "se" + "cret"; };`
	hive(`web = node ./web { targetHost = %q; };`+dbNode, one.Addr(), two.Addr())
	wantPlan("create db " + two.Addr())
	n.types("tf-hosts apply --on @data")
	r.wantRuns(two, db, "1")
	n.types("tf-hosts exec --on @data -- grep -qx secret /run/keys/token")

	// A broken host does not block another one, not even with a saved plan. It can still be reached.
	db = n.system("db", "2")
	hive(`web = throw "typo"; meta.allowApplyAll = false;`+dbNode, two.Addr())
	fails(tfhosts.ExitFailed, "plan")
	n.types("tf-hosts plan --on db -out=../plan")
	n.types("tf-hosts apply ../plan")
	r.wantRuns(two, db, "2")
	hive(`web = syntax error`)
	for _, line := range []string{"exec --on web -- true", "status --on web", "rollback db", "state list"} {
		if out := n.types("tf-hosts " + line); !strings.Contains(out, "last good") {
			t.Errorf("%s does not warn:\n%s", line, out)
		}
	}

	// A colleague has neither these addresses nor a state.
	colleague := *n
	colleague.environ = append(slices.Clone(n.environ), "BOOTSTRAP_STATE_DIR="+filepath.Join(n.repo, "../colleague"), fmt.Sprintf(`SSH_NODES={"web": {"host": %q}}`, one.Addr()))
	colleague.types("tf-hosts rollback web --to " + web.Out)

	// A new address. The pinned key is that of the old machine, which must not get the system either.
	n.system("web", "2")
	hive(`web = node ./web { targetHost = %q; }; meta.allowApplyAll = false;`+dbNode, three.Addr(), two.Addr())
	fails(tfhosts.ExitUsage, "apply")
	n.types("tf-hosts apply --on db --allow resume")
	wantPlan("delete web " + three.Addr())
	fails(tfhosts.ExitNodesFailed, "apply --on *")
	r.wantRuns(one, web, "1")

	// A host less.
	hive(dbNode, two.Addr())
	wantPlan("delete web")
	n.types("tf-hosts apply")
	wantPlan("")
	if now := readFile(t, filepath.Join(n.repo, "tf-hosts.json")); now != setupFile {
		t.Errorf("the setup file has changed:\n%s", now)
	}
}
