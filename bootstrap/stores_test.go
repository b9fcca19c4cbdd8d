package bootstrap

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/testbed/servertest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// TestSlowKillWalkOfMigrations moves one state in a circle through this machine, S3, a state server and PostgreSQL. In
// each round, every move is killed at its next operation, and then repeated.
func TestSlowKillWalkOfMigrations(t *testing.T) {
	bucket, database, r := servertest.S3(t), servertest.Postgres(t), newRig(t, 2)
	useCredentials(t, bucket, database)
	server := r.setup
	server.LocalAddress = filepath.Join(r.dir, "tf-hosts.json")
	r.setup = setupAt(t, server, tfhosts.LocalState)
	r.want(0, "apply")
	var ops [6][]string // of each move
	kills := 0
	for round, more := 0, true; more; round++ {
		if round > 0 && !rotation.IsDue(round) {
			continue
		}
		key := strings.Replace(bucket.Address, "fleet", fmt.Sprint("fleet", round), 1)
		row := fmt.Sprint(database.Address, "?workspace=w", round)
		more = round == 0
		for i, address := range []string{key, server.Backend.Address, row, tfhosts.LocalState, row + "b", tfhosts.LocalState} {
			from := r.setup
			r.setup = setupAt(t, server, address)
			move := func(o *order) {
				if o.Verb, o.Reclaim = "state-migrate", true; !from.IsLocal() {
					o.MoveFrom = from
				}
			}
			op, killed := "", ""
			r.onOp = func(op string) {
				if round == 0 && !slices.Contains(ops[i], op) {
					ops[i] = append(ops[i], op)
				}
			}
			if round > 0 && round <= len(ops[i]) {
				op, more = ops[i][round-1], true
				var code int
				if code, killed = r.process(t, op, move); code == -1 {
					kills++
				} else if code != 0 { // 0 if only an earlier round had this operation
					t.Fatalf("moving to %s, until %s: %d\n%s", address, op, code, killed)
				}
			}
			if code, out := r.process(t, "", move); code != 0 {
				t.Fatalf("moving to %s after a kill at %q: %d\n%s\nthe killed run:\n%s", address, op, code, out, killed)
			}
			now := r.setup
			r.setup = from
			r.want(tfhosts.ExitLostState, "apply")
			r.setup = now
		}
		r.want(0, "plan", "-detailed-exitcode")
	}
	quarters := len(rotation.Due([]int{0, 1, 2, 3}))
	if t.Log(kills, "kills"); kills < 12*quarters {
		t.Errorf("only %d kills", kills)
	}
}

func TestSlowGroupsInStores(t *testing.T) {
	bucket, database, r := servertest.S3(t), servertest.Postgres(t), newGroupRig(t)
	useCredentials(t, bucket, database)
	r.setup = setupAt(t, r.setup, database.Address)
	if out := r.wantAll(tfhosts.ExitLostState, "apply"); len(out.deployed) != 0 {
		t.Errorf("deployed %q", out.deployed)
	}
	r.configure = func(cfg *Config) { cfg.Allow = []string{"new-state"} }
	if out := r.wantAll(0, "apply"); len(out.deployed) != 6 {
		t.Errorf("deployed %q", out.deployed)
	}
	from := r.setup
	r.setup, r.configure = setupAt(t, from, bucket.Address), func(cfg *Config) { cfg.MoveFrom = from }
	if out := r.runBy(VerbMigrate(), nil, func(ctx context.Context, cfg Config) error { return RunGroups(ctx, cfg, nil, Migrate) }); out.code != 0 {
		t.Fatalf("all state-migrate: %d, %v", out.code, out.err)
	}
	r.onMachine("runner").wantAll(0, "plan", "-detailed-exitcode")
	r.setup = from
	r.onMachine("old checkout").wantAll(tfhosts.ExitLostState, "apply")
}

func useCredentials(t *testing.T, servers ...*servertest.Server) {
	for _, server := range servers {
		for _, pair := range server.Env {
			name, value, _ := strings.Cut(pair, "=")
			t.Setenv(name, value)
		}
	}
}

func setupAt(t *testing.T, s *tfhosts.Setup, address string) *tfhosts.Setup {
	t.Helper()
	s, err := setup.At(s, "the test", address)
	if err != nil {
		t.Fatal(err)
	}
	return s
}
