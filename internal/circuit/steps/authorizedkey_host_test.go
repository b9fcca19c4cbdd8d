package steps

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

// keyBed is a host with a user, and a new RSA key.
type keyBed struct {
	*bed
	user, file, data string
}

func newKeyBed(t *testing.T, b *bed, user string) keyBed {
	file := filepath.Join(t.TempDir(), "key")
	if out, err := exec.CommandContext(t.Context(), "ssh-keygen", "-q", "-t", "rsa", "-b", "2048", "-N", "", "-f", file).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	public, err := os.ReadFile(file + ".pub")
	if err != nil {
		t.Fatal(err)
	}
	b.shell("useradd -m -p '*' " + user)
	return keyBed{b, user, file, strings.Fields(string(public))[1]}
}

// reset runs a script in an empty ~/.ssh of the user. $data is the second word of the key.
func (k keyBed) reset(script string) {
	k.shell("set -e; umask 022; data=" + k.data + " user=" + k.user + "\ncd /home/$user; rm -rf .ssh; mkdir .ssh; chown -R $user .; cd .ssh\n" + script)
}

func (k keyBed) step(more Values) *Step {
	args := Values{"user": k.user, "key": "ssh-rsa " + k.data, "on_remove": DeleteTarget}
	maps.Copy(args, more)
	s := newStep(k.t, "authorized_key", args)
	s.Revision = "00000000000000c1"
	return s
}

// logsIn reports whether sshd accepts the key.
func (k keyBed) logsIn() bool {
	pool := remote.NewPool(remote.Config{KnownHosts: k.file + ".hosts", ConfigFile: "none"}) // a pool remembers a refused login
	defer pool.Close()
	conn, err := pool.Dial(k.t.Context(), remote.Target{Host: k.real.Addr(), User: k.user, KeyFile: k.file, HostKey: k.real.HostKey()})
	if err == nil {
		_ = conn.Close()
	} else if !errors.Is(err, remote.ErrAuth) {
		k.t.Fatal(err)
	}
	return err == nil
}

// encoded returns the key with other bytes for its type and exponent.
func (k keyBed) encoded(kind, exponent string) string {
	data, _ := base64.StdEncoding.DecodeString(k.data)
	var begin []byte
	for _, field := range []string{kind, exponent} {
		begin = append(binary.BigEndian.AppendUint32(begin, uint32(len(field))), field...)
	}
	return base64.StdEncoding.EncodeToString(append(begin, data[4+len("ssh-rsa")+4+3:]...))
}

func TestSlowSSHDAgreesOnKeys(t *testing.T) {
	t.Parallel()
	k := newKeyBed(t, realHost(t, "keys"), "k-lines")
	line := func(format string) string { return "printf " + quote(format) + " $data >authorized_keys" }
	for name, tt := range map[string]struct {
		script string
		logsIn bool
	}{
		"CR LF":          {line(`ssh-rsa %s\r\n`), true},
		"CR and text":    {line(`ssh-rsa %s\rada\n`), false},
		"CR inside":      {line(`ssh-rsa \r%s\n`), true},
		"NUL":            {line(`ssh-rsa %s\0ada\n`), true},
		"form feed":      {line(`ssh-rsa \f%s\n`), true},
		"tabs, quotes":   {line(`\tNo-Pty,command="echo \\"a, b\\" ` + adaKey + `"\tssh-rsa\t%s\t"`), true},
		"signature name": {line(`rsa-sha2-512 %s\n`), true},
		"inner name":     {"echo ssh-rsa " + k.encoded("rsa-sha2-256\x00", "\x01\x00\x01") + " >authorized_keys", true},
		"leading zeros":  {"echo ssh-rsa " + k.encoded("ssh-rsa", "\x00\x00\x01\x00\x01") + " >authorized_keys", true},
		"second file":    {"echo ssh-rsa $data >authorized_keys2", true},
		"two names":      {"echo ssh-rsa $data >authorized_keys; ln -s authorized_keys authorized_keys2", true},
		"link of root":   {"chown root . ..; chmod 755 ..; echo ssh-rsa $data >/etc/k-lines; ln -s /etc/k-lines authorized_keys", true},
		"authority":      {line(`cert-authority ssh-rsa %s\n`), false},
		"unknown option": {line(`disabled ssh-rsa %s\n`), false},
		"no quotes":      {line(`command=true ssh-rsa %s\n`), false},
		"no-break space": {line(`\302\240ssh-rsa %s\n`), false},
		"in a comment":   {line(adaKey + ` ssh-rsa %s\n`), false},
	} {
		check := func(what string, err error, want bool) {
			if got := k.logsIn(); err != nil || got != want {
				t.Errorf("%s, %s: the key logs in: %v; error: %v", name, what, got, err)
			}
		}
		k.reset(tt.script)
		check("before", nil, tt.logsIn)
		check("present", k.Converge(t.Context(), k.step(nil)).Err, true)
		if tt.logsIn {
			k.reset(tt.script)
		}
		check("removed", k.Remove(t.Context(), k.step(nil)), false)
		if !tt.logsIn {
			continue
		}
		k.reset(tt.script)
		check("absent", k.Converge(t.Context(), k.step(Values{"state": "absent"})).Err, false)
		k.reset(tt.script)
		check("exclusive", k.Converge(t.Context(), k.step(Values{"key": adaKey, "exclusive": true, "on_remove": ForgetTarget})).Err, false)
	}
}

func TestSlowAddingAKeyKeepsTheOthers(t *testing.T) {
	t.Parallel()
	k := newKeyBed(t, realHost(t, "keys"), "k-links")
	const link = "echo ssh-rsa $data >/etc/k-links; ln -s /etc/k-links authorized_keys"
	k.reset("chown root . ..; chmod 755 ..; " + link)
	twice(t, k.Host, k.step(Values{"key": adaKey}))
	if got := k.shell("stat -c '%F %a %U' ~k-links/.ssh/authorized_keys /etc/k-links"); !k.logsIn() || got != "symbolic link 777 root\nregular file 644 root" {
		t.Errorf("the other key does not log in, or the files have changed:\n%s", got)
	}
	// Only exclusive can replace a file whose keys are not known.
	for _, script := range []string{link, "echo ssh-rsa $data >authorized_keys; truncate -s 2M authorized_keys"} {
		k.reset(script)
		fails(t, k.Host, k.step(Values{"key": adaKey}), "/home/k-links/.ssh/authorized_keys")
		fails(t, k.Host, k.step(Values{"state": "absent"}), "/home/k-links/.ssh/authorized_keys")
		if !k.logsIn() {
			t.Errorf("%s: the key was lost", script)
		}
		twice(t, k.Host, k.step(Values{"key": adaKey, "exclusive": true, "on_remove": ForgetTarget}))
		if k.logsIn() {
			t.Errorf("%s: exclusive has left the key", script)
		}
	}
}

func TestSlowKeysAreWhereSSHDReadsThem(t *testing.T) {
	t.Parallel()
	k := newKeyBed(t, realHost(t, "keys"), "k-moved")
	k.reset("echo ssh-rsa $data >authorized_keys") // sshd does not read it for this user
	twice(t, k.Host, k.step(nil))
	if !k.logsIn() {
		t.Error("the new key does not log in")
	}
	k.reset("echo ssh-rsa $data >%-$(id -u $user); mkdir d; echo ssh-rsa $data >'d/a b'")
	twice(t, k.Host, k.step(Values{"state": "absent"}))
	if k.logsIn() {
		t.Error("the removed key logs in")
	}

	k.user = "plain" // without root
	twice(t, k.as("plain", remote.Become{}), k.step(nil))
	k.shell("echo ssh-rsa " + k.data + " >~plain/more; chown plain ~plain/more")
	twice(t, k.as("plain", remote.Become{}), k.step(Values{"state": "absent"}))
	if k.logsIn() {
		t.Error("the key that a login without root has removed logs in")
	}
}
