package steps

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// ansible 58923: applying a line twice is the same as once, for every place and every form of a file.
func TestLineTwiceIsOnce(t *testing.T) {
	files := []string{"", "a\n", "a", "a\nb\nc\n", "a\r\nb\r\n", "a\r\nb", "\n", "\n\n", "x=1\ny=2\nx=3\n", "a\r\nb\n", "k\n", "k", "k\r\n"}
	places := []Values{{}, {"insert_after": "EOF"}, {"insert_before": "BOF"}, {"insert_after": "^a"}, {"insert_before": "^b"}, {"insert_after": "nothing"}, {"insert_before": "nothing"}}
	wants := []Values{
		{"line": "k"},
		{"line": "x=9", "regexp": "^x="},
		{"line": "k", "regexp": "^#k"},
		{"line": "${1}9", "regexp": "^(x=).*", "backrefs": true},
		{"line": ""},
		{"line": `2>&1 /a\1 "$x" 'y' %s`},
	}
	for _, file := range files {
		for _, place := range places {
			for _, want := range wants {
				args := Values{"path": "/x"}
				for _, v := range []Values{place, want} {
					for k, e := range v {
						args[k] = e
					}
				}
				name := fmt.Sprintf("%q %v", file, args)
				s := newStep(t, "line", args)
				wanted, err := s.Wanted()
				if err != nil {
					t.Fatal(err)
				}
				apply := func(content []byte) ([]byte, Action) {
					seen := findLine(content, args)
					if seen.Err != nil {
						t.Fatalf("%s: %v", name, seen.Err)
					}
					plan, err := s.Plan(wanted, seen)
					if err != nil {
						t.Fatalf("%s: %v", name, err)
					}
					return edit(content, args, plan.Action), plan.Action
				}
				once, _ := apply([]byte(file))
				twice, action := apply(once)
				if action != None || string(twice) != string(once) {
					t.Errorf("%s: once %q, then %s to %q", name, once, action, twice)
				}
				// Nothing else was touched.
				line := args.Text("line")
				rest := strings.ReplaceAll(strings.ReplaceAll(string(once), line+"\r\n", ""), line+"\n", "")
				for _, old := range []string{"a", "b", "c", "y=2"} {
					if strings.Contains(file, old) && !strings.Contains(rest, old) {
						t.Errorf("%s: %q lost %q", name, once, old)
					}
				}
				if strings.Count(string(once), "\r") < strings.Count(file, "\r") {
					t.Errorf("%s: the line ends changed: %q", name, once)
				}
			}
		}
	}
}

func TestLineEdits(t *testing.T) {
	tests := []struct {
		name, file, want string
		args             Values
		action           Action
	}{
		{"after the last match", "a\nb\na\nc\n", "a\nb\na\nk\nc\n", Values{"line": "k", "insert_after": "^a"}, Create},
		{"before the first match", "a\nb\na\n", "k\na\nb\na\n", Values{"line": "k", "insert_before": "^a"}, Create},
		{"the missing end comes with a line behind it", "a", "a\nk\n", Values{"line": "k"}, Create},
		{"the missing end stays", "a\nb", "k\nb", Values{"line": "k", "regexp": "^(a|k)$"}, Update},
		{"CRLF", "a\r\nb\r\n", "a\r\nk\r\nb\r\n", Values{"line": "k", "insert_after": "^a$"}, Create},
		{"CRLF without its end", "a\r\nb", "a\r\nb\r\nk\r\n", Values{"line": "k"}, Create},
		{"the last match is replaced", "x=1\n#x\nx=3\n#y\n", "x=1\n#x\ny\n#y\n", Values{"line": "y", "regexp": "^x="}, Update},
		{"a group is kept", "  #x=1\n", "  x=$2 1\n", Values{"line": "${in}x=$$2 $2", "regexp": "^(?P<in> *)#?x=(.*)", "backrefs": true}, Update},
		{"without a match", "a\n", "a\n", Values{"line": "${1}b", "regexp": "^(x)", "backrefs": true}, Update},
		{"all go", "a\nx\nb\nx\n", "a\nb\n", Values{"line": "x", "state": "absent"}, Delete},
		{"the last goes", "a\nx", "a\n", Values{"line": "x", "state": "absent"}, Delete},
	}
	for _, tt := range tests {
		if got := string(edit([]byte(tt.file), tt.args, tt.action)); got != tt.want {
			t.Errorf("%s: edit(%q) = %q, want %q", tt.name, tt.file, got, tt.want)
		}
	}
}

// ansible 29776, 34690: if the regexp does not match the line, each run adds another one.
func TestLineThatItsRegexpDoesNotMatch(t *testing.T) {
	args := Values{"path": "/x", "line": "PermitRootLogin no", "regexp": "^#PermitRootLogin"}
	for _, file := range []string{"a\n", "#PermitRootLogin yes\n", "PermitRootLogin no\na\n"} {
		once := edit([]byte(file), args, Create)
		if r := findLine(once, args); r.Values["present"] != true || strings.Count(string(once), "PermitRootLogin") != 1 {
			t.Errorf("%q becomes %q, which is read as %v", file, once, r.Values)
		}
	}
	for _, wrong := range []Values{
		{"line": "a\nb"},
		{"line": "$1", "backrefs": true},
		{"line": "$2", "regexp": "(a)", "backrefs": true},
		{"line": "$1x", "regexp": "(a)", "backrefs": true}, // the group is "1x"
		{"line": "$1", "regexp": "(a)", "backrefs": true, "on_remove": DeleteTarget},
		{"regexp": "(a)", "backrefs": true, "state": "absent"},
	} {
		wrong["path"] = "/x"
		if lineType().Check(wrong) == nil {
			t.Errorf("%v was accepted", wrong)
		}
	}
}

// A step that removes a line has made nothing that on_remove could remove, and leaves the empty lines of the file.
func TestRemovalOfAnAbsentLineLeavesTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "conf")
	const content = "a\n\nb\n\n"
	for _, how := range []string{DeleteTarget, RestoreTarget} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		s := &Step{Type: lineType(), Args: Values{"path": path, "regexp": "^x=", "state": "absent"}}
		c := s.Type.remove(s, how)
		backup := filepath.Join(t.TempDir(), "backup")
		if err := os.WriteFile(backup, []byte("=x=1\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		text := preamble + "backup=" + quote(backup) + "\nset -- " + quoteAll(c.args) + "\n" + c.script
		if res, err := runHere(t.Context(), script{text: text}, []string{"/bin/sh"}); err != nil || res.Code != 0 {
			t.Fatalf("%s: %v, exit code %d: %s", how, err, res.Code, res.Stderr)
		}
		if b, err := os.ReadFile(path); err != nil || string(b) != content {
			t.Errorf("%s: the file contains %q, %v, want %q", how, b, err, content)
		}
	}
	if errs := lineType().Check(Values{"path": path, "regexp": "^x=", "state": "absent", "on_remove": RestoreTarget}); errs == nil {
		t.Error("a restore of a line whose place is not known was taken")
	}
}
