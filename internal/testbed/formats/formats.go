// Package formats has files that released versions have written in real runs. Users have such files, so no command rewrites these, and every later
// version must read them.
package formats

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/tidwall/gjson"
)

// Path returns the path of a file or directory of the first release.
func Path(t *testing.T, name string) string {
	t.Helper()
	for up := "."; len(up) < 20; up = filepath.Join(up, "..") {
		if _, err := os.Stat(filepath.Join(up, "go.mod")); err == nil {
			return filepath.Join(up, "internal/testbed/formats/testdata/0.1.0", name)
		}
	}
	t.Fatal("the test does not run in the repository")
	return ""
}

// Read returns the content of such a file.
func Read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(Path(t, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// Steps returns resources of states, with each type of step. The directory "receipts" is from their hosts.
func Steps(t *testing.T) (resources []gjson.Result) {
	t.Helper()
	for _, name := range []string{"steps", "ufw", "firewalld"} {
		resources = append(resources, gjson.Get(Read(t, name+".tfstate"), `resources.#(mode=="managed")#`).Array()...)
	}
	return resources
}

// WantKept requires that the JSON of a value has everything of the recorded JSON. It may have more members.
func WantKept(t *testing.T, recorded string, value any) {
	t.Helper()
	now, err := json.Marshal(value)
	if err != nil || !gjson.Valid(recorded) {
		t.Fatalf("cannot compare with %q: %v", recorded, err)
	}
	wantKept(t, "", gjson.Parse(recorded), gjson.ParseBytes(now))
}

func wantKept(t *testing.T, path string, recorded, now gjson.Result) {
	t.Helper()
	if recorded.Type == gjson.JSON {
		for key, member := range recorded.ForEach {
			wantKept(t, path+"."+key.String(), member, now.Get(gjson.Escape(key.String())))
		}
	} else if recorded.Type != gjson.Null && recorded.Value() != now.Value() {
		t.Errorf("%s was %s, and is now %q", path, recorded.Raw, now.Raw)
	}
}
