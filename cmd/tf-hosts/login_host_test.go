package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// typing runs the program on a terminal, and types text when it asks for sudo's password. It returns the exit code and
// how often the program asked. A shell on the same terminal then checks that the echo is on again.
func (r *rig) typing(text string, args ...string) (code, asked int) {
	r.t.Helper()
	const question, echoing = "sudo password for", "iexten echo "
	cmd, _, _ := r.command(args...)
	cmd.Stdout, cmd.Stderr = nil, nil // pty sets them
	cmd.Env = append(cmd.Env, "TERM=xterm", "CI=")
	cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", `trap : INT; "$@"; code=$?; stty -a; exit $code`, "sh"}, cmd.Args...)
	master, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 50, Cols: 200})
	if err != nil {
		r.t.Fatal(err)
	}
	defer master.Close()
	var shown watched
	read := make(chan struct{})
	go func() {
		defer close(read)
		_, _ = io.Copy(&shown, master) // ends with EIO when the program does
	}()
	eventually(r.t, 2*time.Minute, "the question", func() bool {
		return strings.Contains(shown.String(), question) || strings.Contains(shown.String(), echoing)
	})
	if _, err := io.WriteString(master, text); err != nil {
		r.t.Fatal(err)
	}
	defer time.AfterFunc(2*time.Minute, func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }).Stop() // after a second question
	_ = cmd.Wait()                                                                                             // the exit code is the result
	<-read
	r.t.Logf("%q:\n%s", args, shown.String())
	if strings.Contains(shown.String(), strings.TrimSpace(text)) || !strings.Contains(shown.String(), echoing) {
		r.t.Errorf("%q: the terminal shows the password, or has no echo afterwards", args)
	}
	return cmd.ProcessState.ExitCode(), strings.Count(shown.String(), question)
}

// Everybody logs in as the user of their OpenSSH configuration, and sudo wants a password.
func TestSlowOwnLoginAndOneQuestionForSudo(t *testing.T) {
	t.Parallel()
	const password = "typed-secret-4711"
	host := fleettest.HostConfig{Users: []fleettest.User{{Name: "ann", Sudo: fleettest.SudoPassword, Password: password}}}
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{host, host}})
	r := newRig(t, fleet)
	r.knowHosts()
	r.onHost("app", fleet.Hosts[0])
	system := r.system("app", fleettest.ClosureSpec{})
	// ssh finds its configuration through passwd, not through HOME.
	r.writeFile("ssh_config", "User ann\n")
	if err := os.WriteFile(filepath.Join(r.dir, "ssh"), []byte("#!/bin/sh\nexec /usr/bin/ssh -F "+r.dir+"/ssh_config \"$@\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	r = r.with("PATH=" + r.dir + ":" + os.Getenv("PATH"))
	r.more = map[string]any{"ssh": map[string]any{"username": nil}, "circuits": []string{"web.circuit.hcl"}}
	r.writeFile("web.circuit.hcl", `circuit "web" {
  hosts = {
    app = { node = "app" }
    web = { address = "`+fleet.Hosts[1].Addr()+`", user = "ann", private_key_file = "`+fleet.KeyFile()+`" }
  }
  ssh { become = true }
  step "who" {
    command { command = "echo $SUDO_USER >/root/who" }
  }
}`)
	if res := r.want(6, "exec", "--on", "app", "--sudo", "--", "true"); !strings.Contains(res.stderr, "become_password_file") {
		t.Errorf("without a terminal, the error does not name the setting:\n%s", res.stderr)
	}
	if code, _ := r.typing("\x03", "apply"); code != 130 {
		t.Errorf("Ctrl-C at the question: exit %d, want 130", code)
	}
	for _, args := range [][]string{{"apply"}, {"status"}, {"doctor"}, {"exec", "--on", "app", "--sudo", "--", "true"}} {
		if code, asked := r.typing(password+"\n", args...); code != 0 || asked != 1 {
			t.Fatalf("%q: exit %d after %d questions, want 0 after one", args, code, asked)
		}
	}
	r.wantRuns(fleet.Hosts[0], system, "1")
	for _, h := range fleet.Hosts {
		if who, err := h.ReadFile(t.Context(), "/root/who"); who != "ann\n" {
			t.Errorf("%s: the step was run by %q (%v), want ann", h.Name, who, err)
		}
	}
	for env, want := range map[string]string{"SSH_USER=": "ann\n", "SSH_USER=root": "root\n"} {
		if got := r.with(env).want(0, "ssh", "app", "--", "id", "-un").stdout; got != want {
			t.Errorf("with %s, ssh logs in as %q, want %q", env, got, want)
		}
	}
}

// Like Tailscale SSH, an sshd accepts the method "none" if the user has an empty password.
func TestSlowDoctorWithAHostThatNeedsNoKey(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{
		SSHDConfig: "Match all\nPermitRootLogin yes\nPasswordAuthentication yes\nPermitEmptyPasswords yes",
	}}})
	if _, err := fleet.Hosts[0].Shell(t.Context(), "passwd -d root"); err != nil {
		t.Fatal(err)
	}
	r := newRig(t, fleet)
	r.onHost("app", fleet.Hosts[0])
	r.system("app", fleettest.ClosureSpec{})
	r.nodes["app"]["key_file"], r.nodes["app"]["ssh_opts"] = "", []string{"IdentityFile=none"}
	r.want(0, "doctor")
}
