package state

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// brief returns the state for a text such as "3 a b=2": its serial and its resources. For "", it returns nil.
func brief(text string) []byte {
	words := strings.Fields(text)
	if len(words) == 0 {
		return nil
	}
	return stateWith(api.Meta{Lineage: "l", Serial: gjson.Parse(words[0]).Uint()}, words[1:]...)
}

func TestAStateReplacesOnlyItsBase(t *testing.T) {
	for name, row := range map[string]struct {
		base, ours, stored string
		want               standing
		merged, contested  string
	}{
		"an empty backend":                {ours: "2 a", want: ahead},
		"the base":                        {base: "1 a", ours: "4 a b", stored: "1 a", want: ahead},
		"it had arrived":                  {base: "1 a", ours: "2 a b", stored: "2 a b", want: included},
		"a colleague continued from it":   {base: "1 a b", ours: "4 a=2 c", stored: "3 a=2 c d", want: included},
		"a lower serial":                  {base: "1 a", ours: "4 a b", stored: "2 a c", want: diverged, merged: "2 a b c"},
		"the same serial":                 {base: "1 a", ours: "2 a b", stored: "2 a c", want: diverged, merged: "2 a b c"},
		"a higher serial":                 {base: "1 a", ours: "2 a b", stored: "5 a c", want: diverged, merged: "5 a b c"},
		"each removed one":                {base: "1 a b c", ours: "2 b c", stored: "2 a c", want: diverged, merged: "2 c"},
		"each changed one":                {base: "1 a b", ours: "2 a=2 b", stored: "2 a b=3", want: diverged, merged: "2 a=2 b=3"},
		"removed here, and changed there": {base: "1 a b", ours: "2 b=2", stored: "2 a=3", want: diverged, merged: "2 a=3 b=2"},
		"both created it":                 {base: "1", ours: "4 a=2", stored: "2 a=3", want: diverged, merged: "2 a=3", contested: "x.a"},
		"a backup removes nothing":        {base: "2 a b", ours: "3 a b", stored: "2 a c", want: diverged, merged: "2 a b c"},
		"the serial decides no entry":     {base: "3 a=2", ours: "3 a=2", stored: "1 a", want: diverged, merged: "1 a", contested: "x.a"},
		"a removal without a base":        {ours: "3 a", stored: "2 a b", want: diverged, merged: "2 a b"},
	} {
		t.Run(name, func(t *testing.T) {
			d := draft{entry: entry{body: brief(row.ours)}, base: brief(row.base)}
			d.meta, _ = api.ParseMeta(d.body)
			c, err := (&location{}).compare(t.Context(), d, brief(row.stored))
			if err != nil || c.standing != row.want {
				t.Fatalf("standing %d, %v; want %d", c.standing, err, row.want)
			}
			if row.want == diverged && (!sameState(c.merged.body, brief(row.merged)) || strings.Join(c.merged.contested, " ") != row.contested) {
				t.Errorf("merged into %s, with %q contested", c.merged.body, c.merged.contested)
			}
		})
	}
}

func TestMergeReportsARename(t *testing.T) {
	if m, err := merge(nil, brief("2 old=1 a=2"), brief("2 new=1 b=3")); err != nil || len(m.twins) != 1 {
		t.Errorf("twins %q, %v", m.twins, err)
	}
}

// The server returns from a backup, and a colleague removes a resource. Its versions show which state both have had.
func TestMergeAfterABackup(t *testing.T) {
	r := newDeployedRig(t)
	backup := r.onServer()
	for range 3 {
		r.want(tfhosts.ExitOK, r.run("apply", r.apply, nil))
	}
	r.replace(backup)
	r.want(tfhosts.ExitOK, r.run(push, func(s *State) error {
		return s.locks.put(t.Context(), s.backend.client, "test", with(t, with(t, backup, "serial", 2), "resources", []any{}), backup)
	}, nil))
	r.want(tfhosts.ExitOK, r.restore(false))
	if have := resourcesIn(r.onServer()); have["x0"] || len(have) != 3 || serialOf(r.onServer()) != 5 {
		t.Errorf("merged into %s", r.onServer())
	}
}

func TestMergeOfInstances(t *testing.T) {
	state := func(instances string) []byte {
		return []byte(`{"resources":[{"mode":"data","type":"x","name":"a","instances":[{}]},{"module":"module.m[0]","mode":"managed","type":"x","name":"a","instances":[` + instances + `]}]}`)
	}
	const web, deposed, db = `{"index_key":"web"}`, `{"index_key":"web","deposed":"1"}`, `{"index_key":"db"}`
	m, err := merge(state(web), state(web+","+deposed), state(db+","+web))
	if err != nil || !sameState(m.body, state(db+","+web+","+deposed)) {
		t.Errorf("merged into %s, %v", m.body, err)
	}
	if text := m.describe(); !strings.Contains(text, `module.m[0].x.a["db"]`) || !strings.Contains(text, `module.m[0].x.a["web"] (deposed`) {
		t.Errorf("the differences are %q", text)
	}
}

// A state waits, and a colleague has stored one with a lower serial. Only its base shows that it must not be written.
func TestNoOtherWriterOverwritesTheColleague(t *testing.T) {
	r := newRefusedRig(t)
	theirs := with(t, with(t, r.onServer(), "resources.0.name", "theirs"), "serial", 2)
	r.replace(theirs)
	waits := r.lastInJournal()
	body, err := os.ReadFile(waits)
	if err != nil {
		t.Fatal(err)
	}
	r.want(tfhosts.ExitSalvage, r.run(push, func(s *State) error {
		adopted := checkedWrites{s.backend.client, s.records}
		if err := s.locks.put(t.Context(), adopted, "test", with(t, body, "serial", 5), theirs); !errors.Is(err, api.ErrStale) {
			t.Errorf("an adopted OpenTofu: %v", err)
		}
		return errors.Join(read(s), s.CheckPush(t.Context(), waits))
	}, nil))
	r.want(tfhosts.ExitSalvage, r.run("apply", r.apply, nil)) // the push has not made their state the base
	r.want(tfhosts.ExitOK, r.run("apply", read, func(cfg *Config) { cfg.AllowLost = true }))
	r.want(tfhosts.ExitOK, r.run("apply", read, nil))
	if kept, err := os.ReadDir(r.workDir() + "/salvage"); len(kept) != 1 || !sameState(r.onServer(), theirs) {
		t.Errorf("kept %v (%v), and the server has %s", kept, err, r.onServer())
	}
}

// People have continued at both addresses after an interrupted migration.
func TestMigrationBetweenStatesThatHaveDiverged(t *testing.T) {
	r := newDeployedRig(t)
	old, moved := *r.setup, *r.setup
	moved.Backend.Address += "-new"
	migrates := func() error {
		r.setup = &moved
		dir, cfg := r.open(migrate, nil)
		return errors.Join(Migrate(t.Context(), dir, cfg, &old), dir.Close())
	}
	r.fault = func(op string) error { return map[string]error{"leave.mark": errors.New("power cut")}[op] }
	r.want(tfhosts.ExitFailed, migrates())
	r.fault = nil
	for _, r.setup = range []*tfhosts.Setup{&moved, &old, &old} {
		r.want(tfhosts.ExitOK, r.run("apply", r.apply, nil))
	}
	r.want(tfhosts.ExitLostState, migrates())
	r.want(tfhosts.ExitLostState, migrates())
	r.want(tfhosts.ExitOK, r.restore(false))
	r.want(tfhosts.ExitOK, migrates())
	if _, body := r.host.Direct("GET", newPath, ""); len(resourcesIn(body)) != r.created {
		t.Errorf("the new address has %s, want %d resources", body, r.created)
	}
}
