package state

import (
	"testing"

	"fediversity.eu/tf-hosts/backend/api"
)

// TestWhereAVerbWorks goes through all situations in which a verb can find the state.
func TestWhereAVerbWorks(t *testing.T) {
	state := func(lineage string, serial uint64, resources int) *api.Meta {
		return &api.Meta{Lineage: lineage, Serial: serial, Resources: resources, SHA256: lineage + string(rune('0'+serial))}
	}
	none := &Ledger{}
	moved := &Ledger{State: *state("a", 5, 3)} // as look takes it from the marker
	seen := &Ledger{Mode: ModeRemote, State: *state("a", 5, 3)}
	sent := &Ledger{Mode: ModeBootstrapping, State: *state("a", 5, 3), Sent: state("a", 5, 3)}
	detached := &Ledger{Mode: ModeDetached, State: *state("a", 5, 3)}
	for _, row := range []struct {
		name string
		sit  situation
		want Place
		lost bool
		away bool
	}{
		{"sent, backend away", situation{bootstrap: true, ledger: sent, local: state("a", 5, 3)}, OnBackend, false, true},
		{"sent, backend away, no BOOTSTRAP", situation{ledger: sent, local: state("a", 5, 3)}, OnBackend, false, true},
		{"nothing anywhere", situation{bootstrap: true, ledger: none}, NoBackend, false, false},
		{"nothing answers, the node may have a state", situation{bootstrap: true, unsure: true, ledger: none}, OnBackend, false, true},
		{"cycle 1 was interrupted", situation{bootstrap: true, ledger: none, local: state("a", 1, 1)}, NoBackend, false, false},
		{"cycle 1 ended, backend empty", situation{bootstrap: true, ledger: none, local: state("a", 1, 1), reachable: true}, Unmoved, false, false},
		{"migration had happened", situation{ofLocal: included, bootstrap: true, ledger: sent, local: state("a", 5, 3), reachable: true, backend: state("a", 5, 3)}, alreadyMoved, false, false},
		{"migration had happened and went on", situation{ofLocal: included, bootstrap: true, ledger: none, local: state("a", 5, 3), reachable: true, backend: state("a", 7, 3)}, alreadyMoved, false, false},
		{"backend has an older copy", situation{bootstrap: true, ledger: none, local: state("a", 5, 3), reachable: true, backend: state("a", 4, 3)}, Unmoved, false, false},
		{"backend has a stranger's", situation{ofLocal: unrelated, bootstrap: true, ledger: none, local: state("a", 5, 3), reachable: true, backend: state("b", 9, 3)}, OnBackend, true, false},
		{"BOOTSTRAP again after the marker", situation{bootstrap: true, ledger: seen, marker: true, reachable: true, backend: state("a", 6, 3)}, OnBackend, false, false},
		{"BOOTSTRAP after the marker, backend away", situation{bootstrap: true, ledger: seen, marker: true}, OnBackend, false, true},
		{"BOOTSTRAP on a machine that knows the state, backend away", situation{bootstrap: true, ledger: seen}, OnBackend, false, true},
		{"another run bootstrapped it", situation{bootstrap: true, ledger: none, reachable: true, backend: state("a", 5, 3)}, OnBackend, false, false},
		{"first apply", situation{ledger: none, reachable: true}, OnBackend, false, false},
		{"not renamed yet", situation{ofLocal: included, ledger: none, local: state("a", 5, 3), reachable: true, backend: state("a", 5, 3)}, alreadyMoved, false, false},
		{"local state never moved", situation{ledger: none, local: state("a", 5, 3), reachable: true}, OnBackend, true, false},
		{"local state newer, no BOOTSTRAP", situation{ledger: none, local: state("a", 5, 3), reachable: true, backend: state("a", 4, 3)}, OnBackend, true, false},
		{"marker, backend empty", situation{ledger: moved, marker: true, reachable: true}, OnBackend, true, false},
		{"marker, other lineage, no ledger", situation{ledger: moved, marker: true, reachable: true, backend: state("b", 9, 3)}, OnBackend, true, false},
		{"ledger, backend empty", situation{ledger: seen, reachable: true}, OnBackend, true, false},
		{"ledger, other lineage", situation{ledger: seen, reachable: true, backend: state("b", 9, 3)}, OnBackend, true, false},
		{"ledger, lower serial", situation{wentBack: true, ledger: seen, reachable: true, backend: state("a", 4, 3)}, OnBackend, true, false},
		{"ledger, 410", situation{ledger: seen, reachable: true, gone: true}, OnBackend, true, false},
		{"no ledger, 410", situation{ledger: none, reachable: true, gone: true}, OnBackend, true, false},
		{"BOOTSTRAP, 410", situation{bootstrap: true, ledger: none, reachable: true, gone: true}, OnBackend, true, false},
		{"no ledger, a stranger's nodes", situation{ledger: none, reachable: true, backend: state("b", 9, 3), unrelated: true}, OnBackend, true, false},
		{"destroyed by somebody", situation{ledger: seen, reachable: true, backend: state("a", 6, 0)}, OnBackend, false, false},
		{"unreachable", situation{ledger: none}, OnBackend, false, true},
		{"detached, apply", situation{ledger: detached, local: state("a", 5, 3)}, InFile, false, false},
		{"detached, a second destroy, backend went on", situation{ofLocal: diverged, ledger: detached, local: state("a", 9, 1), reachable: true, backend: state("a", 6, 4)}, OnBackend, true, false},
		{"detached, BOOTSTRAP, backend away", situation{bootstrap: true, ledger: detached, local: state("a", 6, 0)}, NoBackend, false, false},
		{"detached, BOOTSTRAP, superseded copy", situation{bootstrap: true, ledger: detached, local: state("a", 6, 0), reachable: true, backend: state("a", 5, 3)}, Unmoved, false, false},
		{"detached, BOOTSTRAP, backend went on", situation{ofLocal: diverged, bootstrap: true, ledger: detached, local: state("a", 6, 0), reachable: true, backend: state("a", 8, 3)}, OnBackend, true, false},
		{"detached, and the destroy was killed before it began", situation{ofLocal: included, bootstrap: true, ledger: detached, local: state("a", 5, 3), reachable: true, backend: state("a", 5, 3)}, alreadyMoved, false, false},
		{"detached, BOOTSTRAP, foreign", situation{ofLocal: unrelated, bootstrap: true, ledger: detached, local: state("a", 6, 0), reachable: true, backend: state("b", 1, 3)}, OnBackend, true, false},
		{"detached, BOOTSTRAP, empty", situation{bootstrap: true, ledger: detached, local: state("a", 6, 0), reachable: true}, Unmoved, false, false},
		{"detached, the copy is gone", situation{bootstrap: true, ledger: detached}, OnBackend, true, false},
	} {
		t.Run(row.name, func(t *testing.T) {
			row.sit.conflict = decision{lost: "they differ"}
			got := decide(row.sit)
			if got.place != row.want || (got.lost != "") != row.lost || got.unreachable != row.away {
				t.Errorf("decide = place %d, lost %q, away %v; want Place %d, lost %v, away %v",
					got.place, got.lost, got.unreachable, row.want, row.lost, row.away)
			}
		})
	}
}
