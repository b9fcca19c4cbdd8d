package steps

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const (
	adaKey   = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSpbCmmZhqK4BO7nP1"
	graceKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSpbCmmZhqK4BO7nP2"
)

// In each plan, the shell reads the keys into memory, as root.
func TestHostUserFillsTheMemoryWithHerKeys(t *testing.T) {
	home := t.TempDir()
	if err := os.Mkdir(filepath.Join(home, ".ssh"), 0o700); err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(filepath.Join(home, ".ssh", "authorized_keys"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Truncate(2 << 20); err != nil { // a sparse file, which takes no space
		t.Fatal(err)
	}
	readings, size := readWith(t, "getent() { echo alice:x:1000:1000::"+quote(home)+":/bin/sh; }\n", &Step{Type: authorizedKeyType(), Args: Values{"user": "alice"}})
	if size > 1000 {
		t.Errorf("the answer has %d bytes", size)
	}
	if readings[0].Err == nil {
		t.Errorf("%v; want an error", readings)
	}
}

// A key from file("ada.pub") ends with a newline, which the host does not return. The comment does not matter, and the
// options only if the step has some.
func TestKeysThatMeanTheSame(t *testing.T) {
	const options = `no-pty,from="192.0.2.1,192.0.2.2",command="echo \"a b\", c" `
	for _, tt := range []struct {
		want, got string
		same      bool
	}{
		{adaKey + " ada\n", adaKey + " ada", true},
		{adaKey + " ada", adaKey + "\t", true},
		{adaKey, graceKey, false},
		{adaKey, "Cert-Authority " + adaKey, false},
		{"pty,restrict " + adaKey, "restrict,pty " + adaKey, false},
		{adaKey, options + adaKey, true},
		{options + adaKey, adaKey, false},
		{options + adaKey, `from="192.0.2.1,192.0.2.2",command="echo \"a b\", c",no-pty ` + adaKey, true},
		{options + adaKey, "no-pty " + adaKey, false},
		{options + adaKey, options + adaKey + "\n" + adaKey, false},
		{adaKey + "\n# comment\n" + graceKey, graceKey + "\n" + adaKey, true},
		{adaKey, adaKey + "\n" + graceKey, false},
		{adaKey, adaKey + "\nwhat is this", false},
	} {
		if got := sameKeys(tt.want, tt.got); got != tt.same {
			t.Errorf("sameKeys(%q, %q) = %v", tt.want, tt.got, got)
		}
	}
	for _, args := range []Values{
		{"key": "AAAA"},
		{"key": `form="192.0.2.1" ` + adaKey},
		{"key": adaKey[:50]},
		{"key": strings.Replace(adaKey, "ssh-ed25519", "ssh-rsa", 1)},
		{"key": "-----BEGIN OPENSSH PRIVATE KEY-----"},
		{"key": "\n"},
		{"key": adaKey + "\n" + graceKey},
		{"key": adaKey, "exclusive": true, "state": "absent"},
		{"key": adaKey, "exclusive": true, "on_remove": "delete"},
	} {
		args["user"] = "ada"
		if errs := authorizedKeyType().Check(args); len(errs) != 1 || strings.Contains(errs.Error(), "AAAA ") {
			t.Errorf("Check(%v) = %v", args, errs)
		}
	}
}

func TestEditKeys(t *testing.T) {
	const file = "# keys\nno-pty " + adaKey + " old\n\n" + graceKey + " grace\nodd line\n" + adaKey + " again"
	for _, tt := range []struct {
		name        string
		args, prior Values
		action      Action
		want        string
	}{
		{"options on the host stay", Values{"key": adaKey}, nil, Update, file},
		{"other options replace them, once", Values{"key": "no-pty,no-agent-forwarding " + adaKey + " new"}, nil, Update, "# keys\nno-pty,no-agent-forwarding " + adaKey + " new\n\n" + graceKey + " grace\nodd line\n"},
		{"absent", Values{"key": adaKey}, nil, Delete, "# keys\n\n" + graceKey + " grace\nodd line\n"},
		{"exclusive", Values{"key": graceKey, "exclusive": true}, nil, Update, "# keys\n\n" + graceKey + " grace\n"},
		{"a new key replaces the old one", Values{"key": graceKey}, Values{"key": adaKey, "on_remove": "delete"}, Update, "# keys\n\n" + graceKey + " grace\nodd line\n"},
		{"or joins it", Values{"key": graceKey}, Values{"key": adaKey, "on_remove": "forget"}, Update, file},
	} {
		if got := editKeys([]keyFile{{content: file}}, tt.args, replacedKeys(tt.args, tt.prior), tt.action)[0]; got != tt.want {
			t.Errorf("%s: got\n%s\nwant\n%s", tt.name, got, tt.want)
		}
	}
	if got := editKeys([]keyFile{{}}, Values{"key": adaKey + " ada\n"}, nil, Create)[0]; got != adaKey+" ada\n" {
		t.Errorf("a new file is %q", got)
	}
}

// keysOfRoot returns a host on which root has these keys, and a function that reads them.
func keysOfRoot(t *testing.T, keys ...string) (h *Host, read func() string) {
	t.Helper()
	h = privateHost(t)
	home := t.TempDir()
	file := filepath.Join(home, ".ssh", "authorized_keys")
	h.shell[4] = "mount --bind " + quote(home) + " /root && " + h.shell[4]
	err := os.Mkdir(filepath.Dir(file), 0o700)
	if err == nil {
		err = os.WriteFile(file, []byte(strings.Join(keys, "\n")+"\n"), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return h, func() string {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(text))
	}
}

// keyStep returns the step for a key of root, after an apply that stored this revision.
func keyStep(t *testing.T, key, revision string) *Step {
	s := newStep(t, "authorized_key", Values{"user": "root", "key": key, "state": "present", "on_remove": DeleteTarget})
	s.Revision = revision
	return s
}

// In a safe rotation, the new key is on the host before the old one goes.
func TestKeyIsReplacedByOneThatIsThere(t *testing.T) {
	h, read := keysOfRoot(t, graceKey)
	old := keyStep(t, adaKey, "0000000000000001")
	run(t, h, old, Changed)
	next := keyStep(t, graceKey, "0000000000000002")
	next.Prior, next.PriorRevision = old.Args, old.Revision
	run(t, h, next, Changed)
	if got := read(); got != graceKey {
		t.Errorf("after the rotation, the keys are\n%s", got)
	}
	// A new comment alone does not write the file.
	same := keyStep(t, graceKey+" grace", "0000000000000003")
	same.Prior, same.PriorRevision = next.Args, next.Revision
	run(t, h, same, Converged)
}

// If the first of three keys leaves the list behind count, the other two steps get the key of their neighbour.
func TestSlowKeysMoveToOtherSteps(t *testing.T) {
	bobKey := strings.TrimSuffix(adaKey, "1") + "3"
	for _, order := range [][]int{{0, 1}, {1, 0}} {
		h, read := keysOfRoot(t, "# keys")
		keys := []string{adaKey, bobKey, graceKey}
		var steps []*Step
		for i, key := range keys {
			steps = append(steps, keyStep(t, key, "000000000000000"+string(rune('1'+i))))
			run(t, h, steps[i], Changed)
		}
		if err := h.Remove(t.Context(), steps[2]); err != nil {
			t.Fatal(err)
		}
		moved := make([]*Step, 2)
		for _, i := range order {
			moved[i] = keyStep(t, keys[i+1], "00000000000000a"+string(rune('1'+i)))
			moved[i].Prior, moved[i].PriorRevision = steps[i].Args, steps[i].Revision
			run(t, h, moved[i], Changed)
		}
		if got := read(); strings.Contains(got, adaKey) || !strings.Contains(got, bobKey) || !strings.Contains(got, graceKey) {
			t.Errorf("in the order %v, the keys are\n%s", order, got)
		}
		// Each step still has the receipt of its key.
		for i, s := range moved {
			if err := h.Remove(t.Context(), s); err != nil {
				t.Errorf("in the order %v, removing step %d: %v", order, i, err)
			}
		}
		if got := read(); got != "# keys" {
			t.Errorf("in the order %v, what is left is\n%s", order, got)
		}
	}
}
