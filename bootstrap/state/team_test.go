package state

import (
	"context"
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

var sequences = flag.Int("sequences", 33, "how many sequences TestRandomTeam and TestRandomLoneDeployer try")

// TestRandomTeam lets two deployers share a backend through all kinds of accidents. No command that succeeds may drop a resource that
// its deployer or the backend knew. In the end, the commands in the hints must lead to a state with all resources.
func TestRandomTeam(t *testing.T) {
	eachTeam(t, func(tm *team) {
		ann, bob := tm.join("ann"), tm.join("bob")
		ann.want(tfhosts.ExitOK, ann.applies(calm))
		for range 12 {
			d, other := ann, bob
			if tm.rand.IntN(2) == 0 {
				d, other = bob, ann
			}
			tm.step(d, other)
		}
		for _, d := range []*deployer{ann, bob, ann} {
			d.followHints()
		}
		tm.wantAll(ann.knows, tm.stored(tm.path))
		tm.wantAll(bob.knows, tm.stored(tm.path))
	})
}

// TestRandomLoneDeployer is the other side: without colleagues, repeating the command is always enough.
func TestRandomLoneDeployer(t *testing.T) {
	eachTeam(t, func(tm *team) {
		ann := tm.join("ann")
		for range 3 {
			for range 1 + tm.rand.IntN(2) {
				_ = ann.applies(tm.accident()) // which checks the result
			}
			ann.want(tfhosts.ExitOK, ann.applies(calm))
		}
	})
}

func eachTeam(t *testing.T, test func(*team)) {
	for seed := range *sequences {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			tm := &team{rig: newRig(t), rand: rand.New(rand.NewPCG(uint64(seed), 0)), path: statePath, encrypts: seed%2 == 1, exists: names{}, inNoBackup: names{}}
			tm.isLenient = seed%4 > 1
			tm.host.Start()
			test(tm)
		})
	}
}

// names are resources.
type names map[string]bool

// team has the backend and the resources that deployers share.
type team struct {
	*rig
	rand     *rand.Rand
	encrypts bool
	// path is where the state is. It changes once, when a migration has stored the state at newPath.
	path string
	// exists has the resources that were created and not destroyed. inNoBackup are those that a restored backup lacked.
	exists, inNoBackup names
	hasBackup          bool
}

const newPath = statePath + "-new"

// step lets one random thing happen. Errors are expected: the commands check what holds if they succeed.
func (tm *team) step(d, other *deployer) {
	switch tm.rand.IntN(12) {
	case 0, 1, 2:
		_ = d.applies(calm)
	case 3, 4, 5:
		_ = d.applies(tm.accident())
	case 6:
		_ = d.applies(accident{name: "force-unlock", duringApply: func() {
			tm.forceUnlock()
			_ = other.applies(calm)
		}})
	case 7, 8:
		tm.saveOrRestoreBackup()
	case 9:
		_ = d.destroys(tm.accident())
	case 10:
		_ = d.migrates(tm.accident())
	case 11:
		_ = d.restores(tm.accident())
	}
}

// accident is what goes wrong in a command.
type accident struct {
	name string
	// writes are the faults of the server.
	writes []foreigntest.Fault
	// killAt is the number of the operation at which the process is killed, or 0.
	killAt      int32
	duringApply func()
}

var calm = accident{name: "calm"}

func (tm *team) accident() accident {
	good := foreigntest.Times(tm.rand.IntN(2), foreigntest.Fault{})
	refused := foreigntest.Times(1+tm.rand.IntN(5), foreigntest.Fault{Status: http.StatusRequestEntityTooLarge})
	unanswered := foreigntest.Fault{DropAfter: true, After: func() { tm.host.Fault(foreigntest.Get, foreigntest.Fault{Status: http.StatusForbidden}) }}
	return []accident{
		{name: "refused", writes: slices.Concat(good, refused)},
		{name: "unanswered", writes: slices.Concat(append(good, unanswered), refused)},
		{name: "killed", killAt: 1 + tm.rand.Int32N(70)},
	}[tm.rand.IntN(3)]
}

func (tm *team) forceUnlock() {
	for _, path := range []string{statePath, newPath} {
		if status, holder := tm.host.Direct(http.MethodGet, path+"/lock", ""); status == http.StatusOK {
			tm.host.Direct("UNLOCK", path, string(holder))
		}
	}
}

func (tm *team) saveOrRestoreBackup() {
	backup := filepath.Join(tm.dir, "backup")
	before := tm.stored(tm.path)
	tm.host.Stop()
	from, to := tm.serverDir(), backup
	if tm.hasBackup {
		from, to = to, from
	}
	tm.Log("copying", filepath.Base(from), "to", filepath.Base(to))
	if err := errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from))); err != nil {
		tm.Fatal(err)
	}
	tm.host.Start()
	tm.hasBackup = !tm.hasBackup
	now := tm.stored(tm.path)
	maps.DeleteFunc(before, func(name string, _ bool) bool { return now[name] })
	maps.Copy(tm.inNoBackup, before)
}

func (tm *team) body(path string) []byte {
	if status, body := tm.host.Direct(http.MethodGet, path, ""); status == http.StatusOK {
		return body
	}
	return nil
}

func (tm *team) stored(path string) names {
	body := tm.body(path)
	if body != nil && tm.encrypts != gjson.GetBytes(body, "encrypted_data").Exists() {
		tm.Fatalf("the backend has %s", body)
	}
	return resourcesIn(body)
}

func (tm *team) wantAll(known, have names) {
	tm.Helper()
	for name := range known {
		if tm.exists[name] && !have[name] {
			tm.Fatalf("the resource %s was dropped; the state has %q", name, tfhosts.SortedNames(have))
		}
	}
}

// deployer is a machine with its own working directories.
type deployer struct {
	*rig
	team *team
	// knows has the resources that the deployer has read or saved.
	knows  names
	isDead atomic.Bool
	// onPost is called when a state has reached the journal.
	onPost func()
}

func (tm *team) join(name string) *deployer {
	setup := *tm.setup
	return &deployer{rig: &rig{T: tm.T, dir: filepath.Join(tm.dir, name), host: tm.host, setup: &setup}, team: tm, knows: names{}}
}

// command runs one command with an accident. From a kill on, every operation fails, so nothing is written any more.
func (d *deployer) command(name string, a accident, run func() error) error {
	tm := d.team
	d.setup.Backend.Address = tm.host.URL() + tm.path
	d.excuseHiddenBackup()
	var ops atomic.Int32
	d.isDead.Store(false)
	d.fault = func(op string) error {
		if op == "relay.post" && !d.isDead.Load() {
			d.onPost()
		}
		if ops.Add(1) == a.killAt {
			tm.Log("killed at", op)
			d.isDead.Store(true)
		}
		if d.isDead.Load() {
			return errors.New("killed")
		}
		return nil
	}
	tm.host.Fault(foreigntest.Post, a.writes...)
	before := tm.stored(tm.path)
	err := run()
	tm.Logf("%s: %s (%s): exit %d; serial %s has %q; %v", filepath.Base(d.dir), name, a.name, tfhosts.ExitCodeOf(err),
		gjson.GetBytes(tm.body(tm.path), "serial"), tfhosts.SortedNames(tm.stored(tm.path)), err)
	tm.host.Calm()
	if d.isDead.Load() {
		tm.forceUnlock()
	}
	tm.wantAll(before, tm.stored(tm.path)) // whatever the exit code is
	return err
}

// excuseHiddenBackup is the limit that docs/how-to/fix-state.md names. If a colleague has continued from a backup, and has passed the
// serial that the deployer knows, only old versions show that. A lenient server has none.
func (d *deployer) excuseHiddenBackup() {
	tm := d.team
	known, err := ReadLedger(d.workDir())
	if err != nil {
		d.Fatal(err)
	}
	if !tm.isLenient || known == nil {
		return
	}
	if known.Mode != ModeRemote || gjson.GetBytes(tm.body(tm.path), "serial").Uint() > known.State.Serial {
		maps.DeleteFunc(d.knows, func(name string, _ bool) bool { return tm.inNoBackup[name] })
	}
}

func (d *deployer) configure(cfg *Config) {
	cfg.ReclaimOwnLock = false
	cfg.Bootstrap = cfg.Verb.Name == "apply"
	cfg.Readable = func(_ context.Context, state []byte) ([]byte, error) { return decrypt(state) }
	cfg.Encrypt = func(_ context.Context, state, _ []byte) ([]byte, error) { return d.team.encrypt(state), nil }
}

// applies is an apply with BOOTSTRAP=1, so it also returns a detached state.
func (d *deployer) applies(a accident) error {
	err := d.command("apply", a, func() error {
		return d.run("apply", func(s *State) error {
			if s.Place == Unmoved {
				if err := s.SendToBackend(d.Context()); err != nil {
					return err
				}
				if err := s.FinishMove(); err != nil {
					return err
				}
			}
			return d.tofu(s, a.duringApply, func(have names) {
				d.team.created++
				name := fmt.Sprint(filepath.Base(d.dir), d.team.created)
				have[name] = true
				d.team.exists[name] = true
			})
		}, d.configure)
	})
	if err == nil {
		d.team.wantAll(d.knows, d.team.stored(d.team.path))
	}
	return err
}

// destroys removes some resources, or none, with a detached state. The backend survives that.
func (d *deployer) destroys(a accident) error {
	return d.command("destroy", a, func() error {
		return d.run("destroy", func(s *State) (err error) {
			if s.CanDetach() {
				unlock, failure := s.Detach(d.Context())
				if failure != nil {
					return failure
				}
				defer func() {
					_, failure := s.Reattach(d.Context())
					err = errors.Join(err, failure, unlock())
				}()
			}
			if d.team.rand.IntN(4) == 0 {
				return errors.New("the plan has failed")
			}
			return d.tofu(s, nil, func(have names) {
				d.team.wantAll(d.team.stored(d.team.path), have)
				for _, name := range tfhosts.SortedNames(have)[:min(1, len(have))] {
					delete(have, name)
					delete(d.team.exists, name)
				}
			})
		}, d.configure)
	})
}

// migrates moves the state to newPath, even if a colleague has done that. Until that has succeeded, colleagues use the old address.
func (d *deployer) migrates(a accident) error {
	tm := d.team
	tm.hasBackup = false
	return d.command("migrate", a, func() error {
		from := *d.setup
		from.Backend.Address = tm.host.URL() + statePath
		d.setup.Backend.Address = tm.host.URL() + newPath
		dir, cfg := d.open(migrate, d.configure)
		err := errors.Join(Migrate(d.Context(), dir, cfg, &from), dir.Close())
		if err == nil || movedTo(tm.body(statePath)) != "" {
			tm.path = newPath
			maps.DeleteFunc(tm.exists, func(name string, _ bool) bool { return tm.inNoBackup[name] }) // the old versions stay behind; see excuseHiddenBackup
		}
		return err
	})
}

func (d *deployer) restores(a accident) error {
	return d.command("restore", a, func() error {
		dir, cfg := d.open("state-restore", d.configure)
		return errors.Join(Restore(d.Context(), dir, cfg, false), dir.Close())
	})
}

// followHints applies. If that is refused, the hint must lead to an apply that succeeds.
func (d *deployer) followHints() {
	d.Helper()
	err := d.applies(calm)
	if err == nil {
		return
	}
	if exit, ok := errors.AsType[*tfhosts.ExitError](err); !ok || !strings.Contains(exit.Hint.String(), "tf-hosts state restore") {
		d.Fatalf("there is no way on: %v", err)
	}
	d.want(tfhosts.ExitOK, d.restores(calm))
	d.want(tfhosts.ExitOK, d.applies(calm))
}

// tofu does with the state what an apply of OpenTofu 1.12 does (internal/states/remote/state.go): it writes after each change, raises the
// serial even if a write fails, invents a lineage for each write until one has succeeded, and leaves errored.tfstate if the last one fails.
func (d *deployer) tofu(s *State, meanwhile func(), change func(names)) error {
	tm, ctx := d.team, d.Context()
	endpoint, err := s.Serve(ctx)
	if err != nil {
		return err
	}
	c, err := client.New(client.Config{Address: endpoint.Address, Username: endpoint.Username, Password: endpoint.Password, CAPEM: endpoint.Certificate})
	if err != nil {
		return err
	}
	defer c.Close()
	if err := s.Hold(ctx, Hold{}); err != nil {
		return err
	}
	body, err := c.Get(ctx)
	if err != nil && !errors.Is(err, api.ErrNotFound) {
		return err
	}
	if _, err := decrypt(body); err != nil {
		d.Fatal(err)
	}
	have := resourcesIn(body)
	meta, _ := api.ParseMeta(body)
	isFirst := body == nil
	d.onPost = func() { maps.Copy(d.knows, have) }
	d.onPost()
	if meanwhile != nil {
		meanwhile()
	}
	for range 1 + tm.rand.IntN(3) {
		change(have)
		meta.Serial++
		if isFirst {
			meta = api.Meta{Serial: 1, Lineage: fmt.Sprint(tm.rand.Int())}
		}
		err = c.Post(ctx, "tofu", tm.encrypt(stateWith(meta, tfhosts.SortedNames(have)...)))
		isFirst = isFirst && err != nil
	}
	if err != nil && (!d.isDead.Load() || tm.rand.IntN(2) == 0) { // OpenTofu may outlive a killed run
		d.onPost()
		meta.Serial += tm.rand.Uint64N(2)
		err = errors.Join(err, os.WriteFile(erroredPath(s.dir), tm.encrypt(stateWith(meta, tfhosts.SortedNames(have)...)), 0o600))
	}
	if d.isDead.Load() {
		return errors.New("killed")
	}
	return errors.Join(s.SaveRejected(), err, s.Release(ctx), s.StopServing())
}

// encrypt copies what matters of OpenTofu's encryption: the result differs each time, and only the serial and the lineage are readable.
func (tm *team) encrypt(state []byte) []byte {
	if !tm.encrypts {
		return state
	}
	return fmt.Appendf(nil, `{"serial":%s,"lineage":%q,"meta":"%d","encrypted_data":%q}`,
		gjson.GetBytes(state, "serial"), gjson.GetBytes(state, "lineage"), tm.rand.Int(), base64.StdEncoding.EncodeToString(state))
}

// decrypt fails, as OpenTofu does, if the readable serial or lineage was changed.
func decrypt(state []byte) ([]byte, error) {
	data := gjson.GetBytes(state, "encrypted_data")
	if !data.Exists() {
		return state, nil
	}
	plain, err := base64.StdEncoding.DecodeString(data.Str)
	if err == nil && gjson.GetBytes(plain, "[serial,lineage]").Raw != gjson.GetBytes(state, "[serial,lineage]").Raw {
		err = errors.New("the serial or the lineage differs from the encrypted one")
	}
	return plain, err
}

func resourcesIn(state []byte) names {
	plain, _ := decrypt(state) // the mark of a migration changes the serial
	all := names{}
	for _, name := range gjson.GetBytes(plain, "resources.#.name").Array() {
		all[name.Str] = true
	}
	return all
}

// stateWith returns a state with resources of the form NAME or NAME=ID.
func stateWith(meta api.Meta, resources ...string) []byte {
	var list []string
	for _, resource := range resources {
		name, id, _ := strings.Cut(resource, "=")
		list = append(list, fmt.Sprintf(`{"mode":"managed","type":"x","name":%q,"instances":[{"attributes":{"id":%q}}]}`, name, id))
	}
	return fmt.Appendf(nil, `{"version":4,"serial":%d,"lineage":%q,"resources":[%s]}`, meta.Serial, meta.Lineage, strings.Join(list, ","))
}
