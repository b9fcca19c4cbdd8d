package bootstrap

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// TestOldWorkingDirectories continues runs that commit 8357455 began: each archive has the
// working directory and the state server's files after a run that was killed at the named
// operation, or that ended.
func TestOldWorkingDirectories(t *testing.T) {
	files, err := filepath.Glob("testdata/8357455/*.txtar")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	byName := map[string]scenario{}
	for _, sc := range scenarios() {
		byName[sc.name] = sc
	}
	for _, path := range files {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txtar"), func(t *testing.T) {
			t.Parallel()
			w := newWalker(t)
			archive, err := txtar.ParseFile(path)
			if err != nil {
				t.Fatal(err)
			}
			name, killedAt, _ := strings.Cut(strings.TrimSpace(string(archive.Comment)), "\nkilled at:")
			sc := byName[strings.TrimPrefix(name, "scenario: ")]
			if sc.run == nil {
				t.Fatalf("unknown %s", name)
			}
			w.unpack(t, archive)
			if !sc.local && (w.running["prod.state"] != "" || strings.HasPrefix(sc.name, "migrate")) {
				w.host.Start() // the state server was up
			}
			if killedAt == "" { // the run ended: the same fleet again, with nothing to do
				if sc.run = func(o *order) { o.Verb = "apply" }; sc.detached {
					sc = byName["migrate over a superseded copy"]
				}
			}
			if code, out := w.walk(t, func(o *order) { sc.run(o); o.Reclaim = true }); code != 0 {
				t.Fatalf("code %d\n%s", code, out)
			}
			w.check(t, sc)
			if killedAt == "" && sc.name == "bootstrap" && len(w.activations) > 0 {
				t.Errorf("deployed again: %v", w.activations)
			}
			if sc.after != nil {
				sc.after(t, w)
			}
		})
	}
}

// unpack puts the files of an older version in their places, as if this machine had written
// them before it was restarted.
func (w *walker) unpack(t *testing.T, archive *txtar.Archive) {
	t.Helper()
	run, err := workdir.ThisRun("")
	if err != nil {
		t.Fatal(err)
	}
	here := strings.NewReplacer("ADDRESS", w.addr(), "WHO", client.Who(), "MACHINE", run.MachineID)
	for _, f := range archive.Files {
		if f.Name == "fleet.json" {
			var fleet struct{ Running, Wanted map[string]string }
			if err := json.Unmarshal(f.Data, &fleet); err != nil {
				t.Fatal(err)
			}
			w.running = fleet.Running
			for name, identity := range fleet.Wanted {
				w.changeNode(name, func(n *tfhosts.SetupNode) { n.ConfigIdentity = identity })
			}
			continue
		}
		path := filepath.Join(w.dir, f.Name)
		if rest, ok := strings.CutPrefix(f.Name, "work/"); ok {
			path = filepath.Join(w.workDir(), rest)
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(here.Replace(string(f.Data))), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
