package steps

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

func TestCommandOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("useradd -M c-user || :; mkdir -p /tmp/c && chmod 777 /tmp/c")

		// Without creates and unless, the command runs once, and again when an argument or a trigger changes.
		s := newStep(t, "command", Values{"command": "echo ran >>/tmp/c/log; echo said; echo warned >&2"})
		r := run(t, b.Host, s, Changed)
		if r.Values["stdout"] != "said\n" || r.Values["stderr"] != "warned\n" || r.Values["exit_code"] != int64(0) || r.Values["satisfied"] != true {
			t.Errorf("reading = %v", r.Values)
		}
		s.Prior = s.Args
		run(t, b.Host, s, Converged)
		s.Triggered = true
		run(t, b.Host, s, Changed)
		s.Triggered, s.Args = false, Values{"command": s.Args["command"], "timeout": "1m"}
		run(t, b.Host, s, Converged) // a new time limit does not run it
		if got := b.shell("cat /tmp/c/log"); got != "ran\nran" {
			t.Errorf("it ran %q", got)
		}

		// The guards: creates, removes and unless. A trigger does not run a command whose guards are met.
		for _, name := range []string{"plain", "a b", "it's", "$(id)", "new\nline"} {
			path := "/tmp/c/made " + name
			twice(t, b.Host, newStep(t, "command", Values{"argv": []string{"touch", path}, "creates": path}))
		}
		u := newStep(t, "command", Values{"command": "touch u", "unless": "test -e u", "working_dir": "/tmp/c"})
		twice(t, b.Host, u)
		u.Prior, u.Args, u.Triggered = u.Args, Values{"command": "false", "unless": "test -e u", "working_dir": "/tmp/c"}, true
		run(t, b.Host, u, Converged)
		twice(t, b.Host, newStep(t, "command", Values{"command": "rm /tmp/c/u", "removes": "/tmp/c/u"}))
		b.shell("ln -s /nowhere /tmp/c/u")
		run(t, b.Host, newStep(t, "command", Values{"command": "rm /tmp/c/u; touch /tmp/c/v", "removes": "/tmp/c/u", "creates": "/tmp/c/v"}), Changed)
		// All of them must be met afterwards.
		fails(t, b.Host, newStep(t, "command", Values{"command": "true", "creates": "/tmp/c/never", "unless": "true"}), `creates = "/tmp/c/never"`)
		fails(t, b.Host, newStep(t, "command", Values{"command": "true", "removes": "/tmp/c/v"}), `removes = "/tmp/c/v"`)

		// The working directory, the user, and the environment.
		s = newStep(t, "command", Values{
			"command": "pwd; id -un; echo \"$A $B\"; cat", "working_dir": "/tmp/c", "run_as": "c-user", "stdin": "typed\nin",
			"environment": map[string]string{"A": "it's $HOME"}, "environment_wo": map[string]string{"B": "hidden"},
		})
		if got := run(t, b.Host, s, Changed).Values["stdout"]; got != "/tmp/c\nc-user\nit's $HOME hidden\ntyped\nin" {
			t.Errorf("stdout = %q", got)
		}
		// HOME is that of the user, also if run_as is an ID.
		for _, who := range []string{"c-user", b.shell("id -u c-user")} {
			s = newStep(t, "command", Values{"command": "echo $HOME $USER $LOGNAME; id -un", "run_as": who, "environment": map[string]string{"USER": "other"}})
			if got := run(t, b.Host, s, Changed).Values["stdout"]; got != "/home/c-user other c-user\nc-user\n" {
				t.Errorf("run as %s: %q", who, got)
			}
		}
		fails(t, b.Host, newStep(t, "command", Values{"command": "true", "run_as": "c-nobody"}), "c-nobody")

		// Exit codes that mean success, and one that does not.
		run(t, b.Host, newStep(t, "command", Values{"command": "exit 3", "exit_codes": []int64{0, 3}}), Changed)
		// The output can contain a secret, so the error only says how to see it.
		secret := b.Converge(t.Context(), newStep(t, "command", Values{"command": "echo $((40 + 2)); exit 4"})).Err
		if secret == nil || strings.Contains(secret.Error(), "42") || !strings.Contains(secret.Error(), ">&2") {
			t.Errorf("a command that fails without error output: %v", secret)
		}
		fails(t, b.Host, newStep(t, "command", Values{"command": "echo no good >&2; exit 4"}), `the command on "`+b.real.Name+`": no good (exit code 4)`)
		// So can a command line.
		for _, args := range []Values{{"command": "false hunter2"}, {"argv": []string{"false", "hunter2"}}, {"command": "true", "unless": "false hunter2"}} {
			if err := b.Converge(t.Context(), newStep(t, "command", args)).Err; err == nil || strings.Contains(err.Error(), "hunter2") {
				t.Errorf("the error of %v is: %v", args, err)
			}
		}
		if title := commandData().New(Values{"command": "false hunter2"}).Title(); strings.Contains(title, "hunter2") {
			t.Errorf("errors name the data source %s", title)
		}
		// A timeout also stops the children. A daemon that the command starts does not delay the step.
		fails(t, b.Host, newStep(t, "command", Values{"command": "sleep 4321; true", "timeout": "1s"}), "1s")
		if got := b.shell("pgrep -fx 'sleep 4321' || echo none"); got != "none" {
			t.Errorf("left behind: %s", got)
		}
		run(t, b.Host, newStep(t, "command", Values{"command": "sleep 20 & echo started"}), Changed)
		// A command that ignores SIGTERM is killed.
		fails(t, b.Host, newStep(t, "command", Values{"command": "trap '' TERM; sleep 4322; sleep 4322", "timeout": "1s"}), "1s")
		if got := b.shell("pgrep -fx 'sleep 4322' || echo none"); got != "none" {
			t.Errorf("left behind: %s", got)
		}
		// Without stdin, the input is empty.
		if got := run(t, b.Host, newStep(t, "command", Values{"command": "cat; echo end"}), Changed).Values["stdout"]; got != "end\n" {
			t.Errorf("stdout = %q", got)
		}
		// Long output, and invalid UTF-8.
		r = run(t, b.Host, newStep(t, "command", Values{"command": `printf '\377\n'; head -c 100000 /dev/zero | tr '\0' x`}), Changed)
		if got := r.Values.Text("stdout"); !strings.HasPrefix(got, "\uFFFD\nxx") || len(got) > 4200 {
			t.Errorf("stdout has %d bytes and begins with %q", len(got), got[:8])
		}
	})
}

// ansible 29688: a secret in the process list.
func TestSecretsAreInNoProcessListOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		const secret = "hunter2-in-no-argv"
		// The command reads the arguments of every process on the host.
		look := `for f in /proc/[0-9]*/cmdline; do tr '\0' ' ' <$f 2>/dev/null; echo; done | grep -c hunter2-in-no-arg[v] || :`
		s := newStep(t, "command", Values{"command": look, "environment_wo": map[string]string{"S": secret}, "stdin_wo": secret})
		if got := run(t, b.Host, s, Changed).Values["stdout"]; got != "0\n" {
			t.Errorf("%s processes show the secret", got)
		}
		s.Args["run_as"] = "daemon"
		if got := run(t, b.Host, s, Changed).Values["stdout"]; got != "0\n" {
			t.Errorf("with run_as, %s processes show the secret", got)
		}
		f := newStep(t, "file", Values{"path": "/tmp/p-secret", "content_wo": secret, "validate": "(" + look + ") >/tmp/p-count; test -s %s"})
		run(t, b.Host, f, Changed)
		if got := b.shell("cat /tmp/p-count; stat -c %a /tmp/p-secret"); got != "0\n600" {
			t.Errorf("count and mode = %q", got)
		}
	})
}

// The output of a command can contain a secret. If nobody is there to read it, it does not stay on the host.
func TestOutputOfALostCommandIsDeletedOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("rm -f /srv/lost; touch /srv/hold")
		h := b.as("root", remote.Become{})
		ended := make(chan error, 1)
		go func() {
			ended <- h.Converge(t.Context(), newStep(t, "command", Values{"command": "echo a-secret-4711; touch /srv/lost; while test -e /srv/hold; do sleep 0.1; done"})).Err
		}()
		b.shell("for i in $(seq 600); do test ! -e /srv/lost || break; sleep 0.1; done; test -e /srv/lost")
		_ = h.Close()
		if err := <-ended; err == nil {
			t.Error("the command ended without an error")
		}
		b.shell("rm /srv/hold")
		if got := b.shell("for i in $(seq 600); do left=$(grep -rl a-secret-4711 /tmp) || break; sleep 0.1; done; echo \"$left\""); got != "" {
			t.Errorf("the output is still in %s", got)
		}
	})
}

// ansible 12103: if sudo asks for a password or wants a terminal, the step fails instead of hanging.
func TestSudoWithAndWithoutAPassword(t *testing.T) {
	t.Parallel()
	b := realHost(t, "sudo")
	whoami := func() *Step { return newStep(t, "command", Values{"command": "id -un"}) }
	if got := run(t, b.Host, whoami(), Changed).Values["stdout"]; got != "root\n" {
		t.Errorf("deploy runs as %q", got)
	}
	asked := b.as("asked", remote.Become{})
	fails(t, asked, whoami(), "password")
	password := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(password, []byte("secret of asked\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := run(t, b.as("asked", remote.Become{PasswordFile: password}), whoami(), Changed).Values["stdout"]; got != "root\n" {
		t.Errorf("asked runs as %q with its password", got)
	}
	b.write("/etc/sudoers.d/tty", "Defaults:deploy2 requiretty\ndeploy2 ALL=(ALL) NOPASSWD: ALL\n", 0o440)
	b.shell("useradd -m -p '*' deploy2; cp -r /home/deploy/.ssh /home/deploy2/; chown -R deploy2: /home/deploy2")
	fails(t, b.as("deploy2", remote.Become{}), whoami(), "tty")
	// Without sudo, a step can do what the user can do.
	plain := b.as("plain", remote.Become{})
	if got := run(t, plain, whoami(), Changed).Values["stdout"]; got != "plain\n" {
		t.Errorf("plain runs as %q", got)
	}
	twice(t, plain, newStep(t, "file", Values{"path": "/home/plain/x", "content": "mine\n"}))
	fails(t, plain, newStep(t, "file", Values{"path": "/etc/x-plain", "content": "not mine\n"}), "/etc/")
}

// ansible 50272: a command has the variables that ssh gives to its user, and none of root or of our scripts.
func TestSlowCommandsHaveTheEnvironmentOfTheirUser(t *testing.T) {
	t.Parallel()
	b := realHost(t, "sudo")
	b.shell(`printf '# a\nSITE="a $b"\nTZ=Asia/Tokyo\n' >/etc/environment; echo LANG=C.UTF-8 >/etc/default/locale`)
	// Each session has its own values of these, and sshd has a PATH compiled in.
	const show = `env | grep -vE '^(SSH_|SUDO_COMMAND|MOTD_|PWD=|SHLVL=|_=|TF_HOSTS_NEW=)' | sed 's|:/usr/games||; s|:/run/current-system/sw/bin||' | sort`
	ofLogin := func(h *Host) string {
		res, err := h.run(t.Context(), script{text: show, limit: readLimit})
		if err != nil || !strings.Contains(string(res.Stdout), "Tokyo") {
			t.Fatalf("the login has %q: %v", res.Stdout, err)
		}
		return string(res.Stdout)
	}
	for _, row := range []struct{ login, runAs string }{{"root", ""}, {"deploy", ""}, {"plain", ""}, {"root", "plain"}, {"deploy", "plain"}} {
		h := b.as(row.login, remote.Become{})
		want := ofLogin(h)
		file := "/tmp/env-" + row.login + row.runAs
		record := show + " >" + file
		places := []*Step{newStep(t, "command", Values{"command": record}), newStep(t, "command", Values{"command": "false", "unless": record})}
		if row.runAs != "" {
			want = ofLogin(b.as(row.runAs, remote.Become{}))
			for _, s := range places {
				s.Args["run_as"] = row.runAs
			}
		} else {
			places = append(places,
				newStep(t, "wait_for", Values{"command": record}),
				newStep(t, "file", Values{"path": file + ".a", "content": "a", "validate": record + " # %s"}),
				newStep(t, "file", Values{"path": file + ".b", "content": "a", "reload": record}),
				commandData().New(Values{"command": record}))
		}
		for _, s := range places {
			if err := h.Converge(t.Context(), s).Err; err != nil {
				t.Fatal(err)
			}
			if got := b.shell("cat "+file+"; rm "+file) + "\n"; got != want {
				t.Errorf("%v, %s:\n%s\nwant:\n%s", row, s.Title(), got, want)
			}
		}
	}
	b.shell("install -d -o daemon /run/user/1")
	run(t, b.Host, newStep(t, "command", Values{"command": `test "$XDG_RUNTIME_DIR" = /run/user/1`, "run_as": "daemon"}), Changed)
}
