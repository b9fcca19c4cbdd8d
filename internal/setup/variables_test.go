package setup_test

import (
	"os"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"
)

func TestVariablesAreComplete(t *testing.T) {
	names, flags := map[string]bool{}, map[string]bool{}
	for _, v := range setup.Variables() {
		if v.Name == "" || v.Doc == "" {
			t.Errorf("%+v: name or doc is missing", v)
		}
		if names[v.Name] || v.Flag != "" && flags[v.Flag] {
			t.Errorf("%s: duplicate name or flag --%s", v.Name, v.Flag)
		}
		names[v.Name], flags[v.Flag] = true, true
	}
}

func TestEnvironmentBool(t *testing.T) {
	for value, c := range map[string]struct{ set, fails bool }{
		"": {false, false}, "1": {true, false}, "0": {false, true}, "true": {false, true}, "yes": {false, true}, "01": {false, true},
	} {
		e := setup.Environment{Getenv: getenv("BOOTSTRAP=" + value)}
		got, err := e.Bool("BOOTSTRAP")
		if got != c.set || (err != nil) != c.fails {
			t.Errorf("Bool(BOOTSTRAP=%s) = %v, %v, want %v and an error: %v", value, got, err, c.set, c.fails)
		}
	}
	if got, err := (setup.Environment{Getenv: getenv("NO_COLOR=yes")}).Bool("NO_COLOR"); !got || err != nil {
		t.Errorf("Bool(NO_COLOR=yes) = %v, %v, want true", got, err)
	}
	e := setup.Environment{Flag: func(name string) (string, bool) { return "1", name == "bootstrap" }}
	if got, err := e.Bool("BOOTSTRAP"); !got || err != nil {
		t.Errorf("Bool(--bootstrap) = %v, %v, want true", got, err)
	}
	e = setup.Environment{Getenv: getenv("BOOTSTRAP=1"), Flag: func(name string) (string, bool) { return "0", name == "bootstrap" }}
	if got, err := e.Bool("BOOTSTRAP"); got || err != nil {
		t.Errorf("Bool(--bootstrap=false) beside BOOTSTRAP=1 = %v, %v, want false", got, err)
	}
}

func TestNodeSettings(t *testing.T) {
	got, err := setup.NodeSettings(`{"goal": "boot", "become_password_file": "p", "limits": {"copy": 7}}`, "/d")
	if err != nil {
		t.Fatal(err)
	}
	want := tfhosts.NodeSettings{Goal: "boot", BecomePasswordFile: "/d/p", Limits: tfhosts.Limits{Copy: 7}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("NodeSettings (-want +got):\n%s", diff)
	}
	for _, text := range []string{"{", "[]", `{"gaol": "boot"}`, `{"guard": 1}`, `{"become_password_file": "~/p"}`} {
		_, err := setup.NodeSettings(text, "/d")
		if tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage {
			t.Errorf("NodeSettings(%s) = %v, want exit 64", text, err)
		}
	}
}

// TestVariableKeysAreRead uses a file with all keys, and requires that each variable finds its own.
func TestVariableKeysAreRead(t *testing.T) {
	text, err := os.ReadFile("testdata/full.json")
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range setup.Variables() {
		if v.Key != "" && !gjson.GetBytes(text, strings.TrimPrefix(v.Key, "$.")).Exists() {
			t.Errorf("%s: no value at %s", v.Name, v.Key)
		}
	}
}
