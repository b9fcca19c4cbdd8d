package state

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/testbed/formats"
)

func TestReadsFirstRelease(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(formats.Path(t, "workdir"))); err != nil {
		t.Fatal(err)
	}
	ledger, noLedger := ReadLedger(dir)
	record, noRecord := workdir.ReadRecord(dir)
	files, noStore := store.OpenFiles(LocalStore(dir), store.FilesConfig{})
	if err := errors.Join(noLedger, noRecord, noStore); err != nil {
		t.Fatal(err)
	}
	defer files.Close()
	formats.WantKept(t, formats.Read(t, "workdir/ledger.json"), ledger)
	formats.WantKept(t, formats.Read(t, "workdir/verdict.json"), record)
	if got := workdir.Path("", ledger.Address); got != "_srv_project_tf-hosts.json" {
		t.Errorf("the directory would be %s", got)
	}
	if report, err := ExamineWorkDir(dir, ledger.Address); err != nil || len(report.Waiting) > 0 {
		t.Errorf("the journal: %+v, %v", report, err)
	}

	stored, noState := files.Get(t.Context(), "local/state")
	versions, noVersions := files.Versions(t.Context(), "local/state")
	nodes, noNodes := Nodes(stored.Body)
	if err := errors.Join(noState, noVersions, noNodes); err != nil || len(versions) != 3 || !strings.HasSuffix(nodes["a"].Triggers.ConfigIdentity, ".drv") {
		t.Errorf("the store has %d versions, and the nodes %+v: %v", len(versions), nodes, err)
	}
}

func TestNewerWorkingDirectoryIsRefused(t *testing.T) {
	for _, name := range []string{"ledger.json", "groups.json", "verdict.json"} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(`{"version": 2}`), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := workdir.Open(t.Context(), dir, workdir.Options{}); !errors.Is(err, workdir.ErrNewerFormat) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
