package main

import (
	"errors"
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/creack/pty"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"fediversity.eu/tf-hosts/internal/testbed/emulator"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A variable, a module, an input of Nix, a ProxyCommand and the command of a key all ask in one plan. The person is slower than the live lines, and
// than the limit of the login.
func TestSlowEveryQuestionCanBeAnswered(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet)
	r.onHost("web", fleet.Hosts[0])
	system := r.system("web", fleettest.ClosureSpec{})
	ask := "sh " + filepath.Join(r.dir, "ask")
	// It asks once for each name, as a program with a cache of credentials does.
	r.writeFile("ask", `[ -e "$0.$1" ] && exit
		printf 'code for the %s: ' "$1" >/dev/tty; read -r code </dev/tty; [ "$code" = "$1-4711" ] && touch "$0.$1"`)
	r.writeFile("git-ssh", ask+` "$1" && exec sh -c "$2"`)
	repo := filepath.Join(t.TempDir(), "repo")
	create := `git init -qb main "$0"; cd "$0"; touch main.tf; git add .; git -c user.name=a -c user.email=a@example.org commit -qm one`
	if out, err := exec.Command("sh", "-ec", create, repo).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	r.writeFile("web.nix", `builtins.seq (builtins.fetchGit { url = "ssh://input`+repo+`"; ref = "main"; }).rev (import `+system.File+`)`)
	r.writeFile("main.tf", `variable "token" { sensitive = true }
		variable "size" { default = 1 }
		variable "region" {}
		module "private" { source = "git::ssh://module`+repo+`" }`)
	r.writeFile("terraform.tfvars", `region = "north"`)
	r.writeFile("proxy", ask+` proxy && exec busybox nc "$@"`)
	r.more = map[string]any{"root_module": "."}
	r.nodes["web"]["nixos_conf"] = "./web.nix"
	r.nodes["web"]["ssh_opts"] = []string{"ProxyCommand=sh " + filepath.Join(r.dir, "proxy") + " %h %p"}
	r.nodes["web"]["keys"] = map[string]any{"token": map[string]any{"command": []string{"sh", "-c", `printf 'code for the key: ' >&2; read -r code; echo "$code"`}}}
	r.runner["limits"] = map[string]any{"connect": 10}

	cmd, _, _ := r.with("GIT_SSH_COMMAND=sh "+filepath.Join(r.dir, "git-ssh"), "GIT_SSH_VARIANT=simple", "TERM=xterm", "CI=").command("plan")
	cmd.Stdout = nil
	cmd.Stderr = nil
	master, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 50, Cols: 200})
	if err != nil {
		t.Fatal(err)
	}
	defer master.Close()
	var shown watched
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = io.Copy(&shown, master) }) // ends with EIO when the program does
	defer func() { t.Log(shown.String()) }()
	asker := func() string {
		screen, err := emulator.Show(shown.String(), 200, 50)
		if err != nil { // a sequence has not arrived completely
			return ""
		}
		text, isQuestion := strings.CutSuffix(strings.TrimSpace(screen.String()), ":")
		if !isQuestion {
			return ""
		}
		return text[strings.LastIndex(text, " ")+1:]
	}

	thinking := map[string]time.Duration{"var.token": time.Second, "module": time.Second, "input": time.Second, "key": time.Second, "proxy": 11 * time.Second}
	for len(thinking) > 0 {
		eventually(t, 2*time.Minute, "the next question", func() bool { return thinking[asker()] > 0 })
		name := asker()
		time.Sleep(thinking[name])
		if asker() != name {
			t.Fatalf("the question of the %s is gone", name)
		}
		if _, err := io.WriteString(master, name+"-4711\n"); err != nil {
			t.Fatal(err)
		}
		delete(thinking, name)
	}
	err = cmd.Wait()
	reading.Wait()
	if err != nil || strings.Contains(shown.String(), "token-4711") || strings.Contains(shown.String(), "not checked") {
		t.Errorf("%v; want a plan that has compared the key, and does not show the variable", err)
	}
}

// slowAgent makes each signature wait, as a hardware key does.
type slowAgent struct {
	agent.Agent
	wait func()
}

func (a slowAgent) Sign(key ssh.PublicKey, data []byte) (*ssh.Signature, error) {
	a.wait()
	return a.Agent.Sign(key, data)
}

// startSlowAgent returns the socket of an agent with the key of a fleet, which takes some time for each signature.
func startSlowAgent(t *testing.T, fleet *fleettest.Fleet, delay time.Duration) string {
	t.Helper()
	ring := agent.NewKeyring()
	key, err := ssh.ParseRawPrivateKey([]byte(readFile(t, fleet.KeyFile())))
	if err != nil {
		t.Fatal(err)
	}
	socket := filepath.Join(t.TempDir(), "agent")
	listener, err := net.Listen("unix", socket)
	if err := errors.Join(err, ring.Add(agent.AddedKey{PrivateKey: key})); err != nil {
		t.Fatal(err)
	}
	slow := slowAgent{ring, func() { _ = tfhosts.Sleep(t.Context(), delay) }}
	var serving sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		serving.Wait()
	})
	serving.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			serving.Go(func() {
				_ = agent.ServeAgent(slow, conn) // ends with the client
				conn.Close()
			})
		}
	})
	return socket
}

func TestSlowGuardOfACircuitWaitsForATouch(t *testing.T) {
	r := newGuardRig(t)
	r.login += shortTrial
	r.steps(goodDropIn + " => reload ssh")
	const file = "circuits/c.circuit.hcl"
	r.writeFile(file, strings.ReplaceAll(readFile(t, filepath.Join(r.dir, file)), r.fleet.KeyFile(), r.fleet.KeyFile()+".pub"))
	r.with("SSH_AUTH_SOCK="+startSlowAgent(t, r.fleet, 23*time.Second)).want(0, "apply")
	r.on("web1", "test -e /etc/ssh/sshd_config.d/00-test.conf")
}

func TestSlowGuardWaitsForATouch(t *testing.T) {
	t.Parallel()
	const limit = 15
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet).with("SSH_AUTH_SOCK=" + startSlowAgent(t, fleet, (limit+3)*time.Second))
	r.onHost("web", fleet.Hosts[0])
	r.nodes["web"]["key_file"] = fleet.KeyFile() + ".pub"
	r.runner["limits"] = map[string]any{"guard": limit, "connect": limit}
	system := r.system("web", fleettest.ClosureSpec{})
	if res := r.want(0, "apply"); !strings.Contains(res.stderr, "SSH agent") {
		t.Errorf("nothing names the agent:\n%s", res.stderr)
	}
	r.wantRuns(fleet.Hosts[0], system, "1")
}
