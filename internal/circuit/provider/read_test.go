package provider

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// refreshed returns a stored step before and after a refresh. Its host is this machine, and the configuration has the same
// step.
func refreshed(t *testing.T, kind string, stored steps.Values) (r *resource, was, is object, diags diagnostics) {
	t.Helper()
	return refreshedBeside(t, kind, stored, stored)
}

// refreshedBeside is refreshed with another step of the type in the configuration.
func refreshedBeside(t *testing.T, kind string, stored, configured steps.Values) (r *resource, was, is object, diags diagnostics) {
	t.Helper()
	hosts := NewRuntime(RuntimeConfig{})
	r = newProtocol(hosts).resources[steps.ResourcePrefix+kind]
	instance := func() object {
		o := object{attrSSH: object{"host": text("here")}.value(sshType()), attrID: text("here:it"), attrRevision: text("0123456789abcdef")}
		for _, a := range r.kind.Attributes {
			o[a.Name] = wireValue(stored[a.Name], a.Type)
		}
		return o
	}
	was = instance()
	l, err := readLogin(was)
	if err != nil {
		t.Fatal(err)
	}
	hosts.Logins.nameLogin(l)
	hosts.configured.addStep(l, r.kind, configured)
	hosts.Conns.hosts[l.key()] = &host{Host: steps.NewHost(steps.Config{}), login: l}
	is, diags = r.refresh(t.Context(), instance(), &private{})
	return r, was, is, diags
}

// A line that should not be in the file stays in the state. Otherwise each apply would create the step again, and run its
// handlers.
func TestRefreshKeepsAnAbsentLine(t *testing.T) {
	path := filepath.Join(t.TempDir(), "conf")
	if err := os.WriteFile(path, []byte("a\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	line := steps.Values{"path": path, "regexp": "^x", "state": "absent", "present": false}
	r, was, is, diags := refreshed(t, "line", line)
	if is == nil || len(diags) > 0 || changesHost(r.kind, is, was) {
		t.Errorf("after a refresh: %v, %v; want the stored one", is, diags)
	}
	if err := os.WriteFile(path, []byte("a\nx=1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if r, was, is, diags = refreshed(t, "line", line); is == nil || len(diags) > 0 || !changesHost(r.kind, is, was) {
		t.Errorf("with the line: %v, %v; want a difference", is, diags)
	}
	if _, _, is, _ = refreshed(t, "line", steps.Values{"path": path, "line": "z", "state": "present"}); is != nil {
		t.Error("a missing line with state = present stays in the state")
	}
}

// Somebody removed the file that keeps a kernel parameter.
func TestRefreshSeesThatAParameterIsNotKept(t *testing.T) {
	for _, row := range []struct {
		text    string
		differs bool
	}{{"kernel.ostype = Linux\n", false}, {"", true}} {
		file := filepath.Join(t.TempDir(), "70-ostype.conf")
		if row.text != "" {
			if err := os.WriteFile(file, []byte(row.text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		stored := steps.Values{"name": "kernel.ostype", "value": "Linux", "persist": true, "ignore_missing": false, "file": file, "running": "Linux", "persisted": "Linux", "on_remove": steps.ForgetTarget}
		r, was, is, diags := refreshed(t, "sysctl", stored)
		if is == nil || len(diags) > 0 || changesHost(r.kind, is, was) != row.differs {
			t.Errorf("file %q: %v, %v; differs from what is stored: want %v", row.text, is["persisted"], diags, row.differs)
		}
	}
}

// A unit that systemd generates, such as that of a container, cannot be enabled. Only a step that
// sets enabled gets a warning.
func TestRefreshOfAGeneratedUnit(t *testing.T) {
	r := newProtocol(NewRuntime(RuntimeConfig{})).resources[steps.ResourcePrefix+"service"]
	reading := steps.Reading{Exists: true, Fixed: map[string]string{"enabled": "generated"}, Unobservable: []string{"enabled"}}
	for _, enabled := range []any{nil, true} {
		o := object{"enabled": wireValue(enabled, steps.Bool)}
		if warnings := r.updateFrom(o, reading, nil); len(warnings) > 0 != (enabled != nil) {
			t.Errorf("enabled = %v: %q", enabled, warnings)
		}
	}
}

// Somebody put a directory in the place of the file. The plan must still work, so that the user can change the step.
func TestRefreshOfWhatCannotBeReadIsNoError(t *testing.T) {
	r, was, is, diags := refreshed(t, "line", steps.Values{"path": t.TempDir(), "line": "a", "state": "present", "present": true, "current": "a"})
	if diags.failed() || len(diags) != 1 || is == nil || changesHost(r.kind, is, was) {
		t.Errorf("after a refresh: %v, %v; want the stored one and a warning", is, diags)
	}
}

// Programs on a host get the name of a target as an argument. sed could run a command in it, rpm could take it for an option
// that runs one, and getent for an option that loads a library.
func TestStateHidesACommandInAName(t *testing.T) {
	file := filepath.Join(t.TempDir(), "zz.conf")
	for _, row := range []struct {
		kind, name, value string
		more              steps.Values
	}{
		{"sysctl", "name", "x||\n1etouch ran\n#", steps.Values{"value": "1", "file": file}},
		{"package", "name", "--pipe=touch ran", steps.Values{"manager": "dnf"}},
		{"package", "name", "-", nil},
		{"user", "name", "--service=x/../ran", nil},
		{"service", "name", "--root=/srv", nil},
		{"ufw_rule", "from", "any;ran", steps.Values{"action": "allow"}},
		{"file", "path", "srv/ran", nil},
	} {
		stored := steps.Values{row.name: row.value, "on_remove": steps.ForgetTarget}
		maps.Copy(stored, row.more)
		r, _, is, diags := refreshed(t, row.kind, stored)
		if is == nil || diags.failed() || len(diags) != 1 {
			t.Errorf("%s %q: %v, %v; want the stored one and a warning", row.kind, row.value, is, diags)
		}
		l, err := readLogin(is)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := r.hosts.configured.permit(l, &steps.Step{Type: r.kind, Args: stored}); !errors.Is(err, errNoName) {
			t.Errorf("%s %q: %v; want a refusal", row.kind, row.value, err)
		}
	}
	if _, err := os.Stat(filepath.Join(filepath.Dir(file), "ran")); err == nil {
		t.Error("a command that only the state holds was run")
	}
}

// A removal removes what the step wrote. The state records which change that was. Without this, any file could be removed.
func TestStateRemovesAFileThatNoStepWrote(t *testing.T) {
	path := filepath.Join(t.TempDir(), "passwd")
	if err := os.WriteFile(path, []byte("root\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r, _, is, _ := refreshed(t, "file", steps.Values{"path": path, "mode": "0600", "on_remove": steps.DeleteTarget})
	is[attrRevision] = wireValue(nil, steps.String)
	left, diags := r.delete(t.Context(), is, private{})
	if _, err := os.Stat(path); err != nil || left != nil || len(diags) != 1 {
		t.Errorf("%v, %v; want the file, and a warning", err, diags)
	}
}

// Root reads the files that a stored step names. Their text is shown only if the configuration
// has the same step.
func TestStateReadsAFileThatNoStepWrites(t *testing.T) {
	path := filepath.Join(t.TempDir(), "shadow")
	const secret = "$6$s3cr3t"
	if err := os.WriteFile(path, []byte("root:"+secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	conf := path + ".conf"
	if err := os.WriteFile(conf, []byte("kernel.ostype="+secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	file := steps.Values{"path": path, "content": "old", "sha256": "0"}
	line := steps.Values{"path": path, "regexp": "^root:", "line": "root:x", "state": "present", "current": "old", "present": true}
	pattern := steps.Values{"path": path, "regexp": "s3cr", "state": "absent", "present": false}
	sysctl := steps.Values{"name": "kernel.ostype", "value": "Linux", "persist": true, "file": conf, "running": "Linux", "persisted": "old"}
	for _, row := range []struct {
		what, kind         string
		stored, configured steps.Values
		shown              bool
	}{
		{"a file", "file", file, nil, false},
		{"a file of which only the mode is managed", "file", file, steps.Values{"path": path, "mode": "0600"}, false},
		{"a secret file", "file", file, steps.Values{"path": path, "content_wo": steps.Unknown{}}, false},
		{"a file of the configuration", "file", file, steps.Values{"path": path, "content": "new"}, true},
		{"a line", "line", line, nil, false},
		{"another line of the file", "line", line, steps.Values{"path": path, "regexp": "^ada:", "line": "ada:x"}, false},
		{"a line of the configuration", "line", line, steps.Values{"path": path, "regexp": "^root:", "line": "root:x"}, true},
		{"whether a pattern matches", "line", pattern, nil, false},
		{"a kernel parameter", "sysctl", sysctl, steps.Values{"name": "kernel.ostype", "value": "Linux"}, false},
		{"a kernel parameter of the configuration", "sysctl", sysctl, steps.Values{"name": "kernel.ostype", "value": "Linux", "file": conf}, true},
	} {
		r, was, is, diags := refreshedBeside(t, row.kind, row.stored, row.configured)
		text := fmt.Sprint(is.value(r.wire), diags)
		if got := strings.Contains(text, "s3cr3t"); got != row.shown {
			t.Errorf("%s: shown: %v, want %v\n%s", row.what, got, row.shown, text)
		}
		if same := is.value(r.wire).RawEquals(was.value(r.wire)); same == row.shown {
			t.Errorf("%s: keeps its stored state: %v, want %v", row.what, same, !row.shown)
		}
	}
}

// "status" reads the steps of a state in goroutines of its own, where a panic ends the program.
func TestStateHoldsABrokenPattern(t *testing.T) {
	path := filepath.Join(t.TempDir(), "conf")
	if err := os.WriteFile(path, []byte("a\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, is, diags := refreshed(t, "line", steps.Values{"path": path, "regexp": "("}); is == nil || len(diags) != 1 || diags.failed() {
		t.Errorf("%v, %v; want the stored one, and a warning", is, diags)
	}
}

// The main process reads the state, too, and a panic there would end the whole run.
func TestStateHoldsAStepWithoutAttributes(t *testing.T) {
	for _, kind := range steps.Types() {
		state := fmt.Sprintf(`{"resources": [{"mode": "managed", "type": "conn3x_%s", "provider": "provider[\"%s\"]", "instances": [{}]}]}`, kind.Name, Source)
		file, err := readState([]byte(state))
		if found := file.steps(); err != nil || len(found) > 0 {
			t.Errorf("%s: %v, %v", kind.Name, found, err)
		}
	}
}

// A step that no configuration can have must not block an apply.
func TestStateHoldsAStepThatCannotBeRemoved(t *testing.T) {
	r, _, is, _ := refreshed(t, "package", steps.Values{"name": "--pipe=id", "on_remove": steps.DeleteTarget})
	left, diags := r.delete(t.Context(), is, private{})
	if left != nil || len(diags) != 1 || diags.failed() {
		t.Errorf("%v; want a warning", diags)
	}
}
