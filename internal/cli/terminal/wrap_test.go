package terminal

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestWrapKeepsCommandsWhole(t *testing.T) {
	start := tfhosts.Cmd("ssh", "git1", "--", "a; b", "and some more words").With("A", "1")
	for want, hint := range map[string]tfhosts.Hint{
		"hint: next: tf-hosts plan":                                 tfhosts.Advise("next", tfhosts.Cmd("plan")),
		"hint: enter the address of each host, or\n  nothing":       tfhosts.Say("enter the address of each host, or nothing"),
		"hint:\n  ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub": tfhosts.Advise("", tfhosts.Shell("ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub")),

		"hint: start it:\n  A=1 tf-hosts ssh git1 -- 'a; b' 'and some more words'\n  or wait": tfhosts.Advise("start it", start).Say("or wait"),
	} {
		if diff := cmp.Diff(want, wrapHint("hint: ", hint, 40)); diff != "" {
			t.Errorf("%q (-want +got):\n%s", hint, diff)
		}
	}
}

func TestCommandInAWarningHasItsScope(t *testing.T) {
	for _, asJSON := range []bool{false, true} {
		var b bytes.Buffer
		p := NewPrinter(&b)
		if asJSON {
			p.PrintJSON()
		}
		p.UseSetup("a b.json")
		p.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Group: "web", Message: "not stored", Hint: tfhosts.Advise("store it", tfhosts.Cmd("state push", "x"))})
		p.Close()
		if want := "not stored; store it: tf-hosts --setup 'a b.json' all --group web state push x"; !strings.Contains(b.String(), want) {
			t.Errorf("printed %q, want %q in it", b.String(), want)
		}
	}
}

// Each error has the prefix once, however many lines it has.
func TestErrorWithSeveralLines(t *testing.T) {
	var b bytes.Buffer
	p := NewPrinter(&b)
	p.Error(errors.Join(errors.New("one\n  two\n\nthree"), fmt.Errorf("four: %w, %w", errors.New("a"), errors.New("b"))))
	p.Close()
	if diff := cmp.Diff("tf-hosts: error: one\n  two\n  three\ntf-hosts: error: four: a, b\n", b.String()); diff != "" {
		t.Errorf("stderr (-want +got):\n%s", diff)
	}
}
