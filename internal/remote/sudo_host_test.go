package remote

import (
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// A command of an apply allows sudo without a password. For the next command, the root shell
// reads stdin, where sudo read the password before. A program with the name of the password
// shows whether the shell runs it.
func TestSudoStopsAskingInTheMiddleOfAnApply(t *testing.T) {
	t.Parallel()
	const secret = "open-sesame-4711"
	f := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoPassword, Password: secret}}}}})
	h := f.Hosts[0]
	if err := h.WriteFile(t.Context(), "/usr/local/sbin/"+secret, "#!/bin/sh\ntouch /root/password-was-run\n", 0o755); err != nil {
		t.Fatal(err)
	}
	target := Target{Name: h.Name, Host: h.Addr(), User: "deploy", KeyFile: f.KeyFile(), HostKey: h.HostKey()}
	target.Become.PasswordFile = filepath.Join(t.TempDir(), "password")
	writeFile(t, target.Become.PasswordFile, secret+"\n")
	c := dial(t, newTestPool(t, testConfig(t)), target)
	asRoot := func(script string) {
		t.Helper()
		res := mustRun(t, c, Command{Script: script + "; id -u; cat", Stdin: []byte("input"), Become: true})
		if string(res.Stdout) != "0\ninput" || len(res.Stderr) != 0 {
			t.Errorf("Run(%q) = %q, stderr %q; want root and its input", script, res.Stdout, res.Stderr)
		}
	}
	asRoot("true")
	asRoot("rm /etc/sudoers.d/deploy; echo 'deploy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/free")
	asRoot("true")
	asRoot("echo 'deploy ALL=(ALL) ALL' >/etc/sudoers.d/free")
	asRoot("true")
	out, err := h.Shell(t.Context(), `set +e
ls /root/password-was-run 2>/dev/null
journalctl -q --no-pager | grep -F `+secret+`
grep -rlF `+secret+` /var/log
true`)
	if err != nil || strings.TrimSpace(out) != "" {
		t.Errorf("the password was run as a command, or is in a log: %v\n%s", err, out)
	}
}
