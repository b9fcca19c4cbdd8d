package bootstrap

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
	"fediversity.eu/tf-hosts/runner"
	"fediversity.eu/tf-hosts/runner/keys"
)

// asRun makes the test binary the command of a provisioner, and asProcess a run of its own; see
// rig.process.
const (
	asRun     = "TF_HOSTS_TEST_RUN"
	asProcess = "TF_HOSTS_TEST_PROCESS"
)

func TestMain(m *testing.M) {
	if os.Getenv(asProcess) != "" {
		os.Exit(processMain())
	}
	if os.Getenv(asRun) == "1" {
		v, err := session.HandOver(context.Background(), os.Getenv("TF_HOSTS_SOCK"), os.Getenv("node"), tfhosts.Node{
			NixosConf: os.Getenv("nixos_conf"), Username: os.Getenv("username"), Host: os.Getenv("host"),
			KeyFile: os.Getenv("key_file"), HostKey: os.Getenv("host_key"), SSHOpts: os.Getenv("ssh_opts"),
		})
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(v.Status.ExitCode())
	}
	// Under nohup SIGHUP is ignored, and tofu would inherit that. A handled signal has its default
	// in a child.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	os.Exit(m.Run())
}

// The state servers of the tests.
const (
	ours     = "ours"
	gitlab   = "gitlab"
	nimbolus = "nimbolus"
)

const statePath = "/state/prod/fleet"

// rig runs verbs with a real tofu and a real state server, or a model of another one. Only the
// hosts are models.
type rig struct {
	// changed has a tfhosts.Observed for each host that a deploy in this process has changed. The hosts report it after a call of looking.
	changed *sync.Map

	tb    testing.TB
	dir   string
	setup *tfhosts.Setup
	find  tofu.FindConfig

	kind string
	host *foreigntest.Host
	// forget drops the locks of the server. Call it only while the server is stopped or idle.
	forget func()
	// storeFault fails operations of the store of our server.
	storeFault atomic.Pointer[func(op string) error]

	// deploy and build define what the model hosts do.
	deploy func(context.Context, runner.Request) tfhosts.Verdict
	build  func([]string) (map[string]nix.BuildResult, error)
	// closures lists the packages of systems; nil knows none.
	closures func(systems []string) (map[string][]nix.Path, error)
	// running has the systems of the hosts that answer.
	running map[string]string
	onEvent func(tfhosts.Event)
	onOp    func(op string) // of process

	// boot, allowLost and reclaim are the variables of the same meaning, work is the directory of
	// the working directories, and environ is added to the environment.
	boot, allowLost, reclaim bool
	work                     string
	environ                  []string
	fault                    func(string) error
	ask                      func(string) (bool, error)
	buildPlan                bool
	maxFailures              tfhosts.Amount
	// configure, when set, changes the Config of each run.
	configure func(*Config)
	// wrap is the command that starts a process; its last argument is the program.
	wrap []string
	// interrupt interrupts the current run.
	interrupt func()

	mu       sync.Mutex
	deployed []string
	events   []tfhosts.Event
	changes  int
}

// newRig returns a rig with a running state server and the nodes prod.app0, prod.app1, …
func newRig(tb testing.TB, nodes int) *rig { return newFaultRig(tb, ours, nodes, false) }

// newSelfRig returns a rig whose node "prod.state" serves the state of the graph: deploying it
// starts the server.
func newSelfRig(tb testing.TB, nodes int) *rig { return newFaultRig(tb, ours, nodes, true) }

func newFaultRig(tb testing.TB, kind string, nodes int, self bool) *rig {
	tb.Helper()
	r := &rig{tb: tb, dir: tb.TempDir(), find: findConfig(tofutest.Engine(tb).Path), kind: kind, changed: &sync.Map{}}
	open := r.openStates
	r.forget = r.forgetLock
	switch kind {
	case gitlab:
		foreign := foreigntest.NewGitLab("ann")
		open, r.forget = foreigntest.Keep(foreign), foreign.Forget
	case nimbolus:
		foreign := foreigntest.NewNimbolus()
		open, r.forget = foreigntest.Keep(foreign), foreign.Forget
	}
	r.host = foreigntest.NewHost(tb, open)
	b := tfhosts.HTTPBackend{
		Address: r.host.URL() + statePath, Pinned: true, RetryMax: 2, RetryWaitMin: 20 * time.Millisecond, RetryWaitMax: 200 * time.Millisecond,
	}
	if kind == nimbolus {
		b.Username, b.Password = foreigntest.NimbolusUser, foreigntest.NimbolusPassword
	}
	if kind == gitlab {
		b.LockAddress, b.LockMethod = b.Address+"/lock", http.MethodPost
		b.UnlockAddress, b.UnlockMethod = b.Address+"/lock", http.MethodDelete
	}
	r.setup = &tfhosts.Setup{Dir: r.dir, Bash: "/bin/sh", Nodes: map[string]tfhosts.SetupNode{}, Backend: b}
	for i := range nodes {
		r.setup.Nodes[fmt.Sprintf("prod.app%d", i)] = tfhosts.SetupNode{Node: tfhosts.Node{
			NixosConf: fmt.Sprintf("./app%d.nix", i), ConfigIdentity: fmt.Sprintf("/nix/store/id%d-app.drv", i),
			Username: "root", Host: fmt.Sprintf("app%d.test", i), SSHOpts: "[]",
		}}
	}
	if self {
		r.setup.Self, r.setup.Bootstrap = &tfhosts.SelfBackend{Node: "prod.state"}, true
		r.setup.Nodes["prod.state"] = tfhosts.SetupNode{Node: tfhosts.Node{
			NixosConf: "./state.nix", ConfigIdentity: "/nix/store/idstate-1.drv", Username: "root", Host: "state.test", SSHOpts: "[]",
		}}
	} else {
		r.host.Start()
	}
	r.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		if req.Name == "prod.state" {
			r.host.Start()
		}
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed, NewPath: req.Built}
	}
	r.build = func(ids []string) (map[string]nix.BuildResult, error) {
		built := map[string]nix.BuildResult{}
		for _, id := range ids {
			built[id] = nix.BuildResult{Out: id + "-out"}
		}
		return built, nil
	}
	return r
}

// findConfig finds the OpenTofu at path. All rigs share the cache that knows its version.
func findConfig(path string) tofu.FindConfig {
	find := tofutest.Config()
	find.Explicit = path
	return find
}

// onMachine returns the same fleet, deployed from another machine with its own working directory.
func (r *rig) onMachine(name string) *rig {
	return &rig{
		tb: r.tb, dir: r.dir, setup: r.setup, find: r.find, kind: r.kind, host: r.host, forget: r.forget, work: name,
		deploy: r.deploy, build: r.build, environ: r.environ, changed: r.changed,
	}
}

func (r *rig) statesDir() string { return filepath.Join(r.dir, "node-states") }

// openStates opens the store of our server.
func (r *rig) openStates() (http.Handler, func() error, error) {
	files, err := store.OpenFiles(r.statesDir(), store.FilesConfig{Init: true, Fault: func(op string) error {
		if f := r.storeFault.Load(); f != nil {
			return (*f)(op)
		}
		return nil
	}})
	if err != nil {
		return nil, nil, err
	}
	h, err := server.New(server.Config{Store: files, Insecure: true})
	return h, files.Close, err
}

// forgetLock replaces the server with one that was restored from a backup without its locks.
func (r *rig) forgetLock() {
	files, err := store.OpenFiles(r.statesDir(), store.FilesConfig{Init: true})
	if err != nil {
		r.tb.Error(err)
		return
	}
	err = files.Update(context.Background(), "prod/fleet", func(tx store.Tx) error { return tx.PutLock(store.Lock{}) })
	if err := errors.Join(err, files.Close()); err != nil {
		r.tb.Error(err)
	}
}

// loseStates removes all states from the server.
func (r *rig) loseStates(t testing.TB) {
	t.Helper()
	r.host.Stop()
	if err := os.RemoveAll(r.statesDir()); err != nil {
		t.Fatal(err)
	}
	r.host.Start()
}

func (r *rig) stateDir() string {
	if r.work == "" {
		return filepath.Join(r.dir, "work")
	}
	return filepath.Join(r.dir, r.work)
}

func (r *rig) workDir() string { return workdir.Path(r.stateDir(), r.setup.Backend.Address) }

// has reports whether a file of the working directory exists.
func (r *rig) has(name string) bool {
	_, err := os.Stat(filepath.Join(r.workDir(), name))
	return err == nil
}

func (r *rig) ledger(t testing.TB) *state.Ledger {
	t.Helper()
	l, err := state.ReadLedger(r.workDir())
	if err != nil || l == nil {
		t.Fatalf("the ledger is %v, %v", l, err)
	}
	return l
}

func (r *rig) record() *workdir.Record {
	r.tb.Helper()
	record, err := workdir.ReadRecord(r.workDir())
	if err != nil {
		r.tb.Fatal(err)
	}
	return record
}

// waiting lists the states that are not stored yet.
func (r *rig) waiting(t testing.TB) []string {
	t.Helper()
	report, err := state.ExamineWorkDir(r.workDir(), r.setup.Backend.Address)
	if err != nil {
		t.Fatal(err)
	}
	return report.Waiting
}

// modelHosts implements Driver without hosts and without Nix. Functions that are nil do nothing.
type modelHosts struct {
	// identities replaces the default, which returns the config_identity of each node.
	identities func(set nodes.Set, found func(node, identity string)) (map[string]string, map[string]error)

	names      func(ctx context.Context, expr, submission string) ([]string, error)
	build      func(ctx context.Context, ids []string) (map[string]nix.BuildResult, error)
	outputs    func(ids []string) map[string]string
	closures   func(systems []string) (map[string][]nix.Path, error)
	copyAhead  func(ctx context.Context, req runner.Request) runner.Copied
	deploy     func(ctx context.Context, req runner.Request) tfhosts.Verdict
	rollback   func(ctx context.Context, req runner.Request) tfhosts.Verdict
	reboot     func(req runner.Request) tfhosts.Verdict
	observe    func(req runner.Request) tfhosts.Observed
	awaitLogin func(name string) *tfhosts.Verdict
	forward    func(name string) (state.Forward, error)
	// running has the systems of the hosts that answer, and earlier the ones from before.
	running, earlier map[string]string
}

func (m *modelHosts) With(func(tfhosts.Event)) Driver { return m }

func (m *modelHosts) Identities(_ context.Context, set nodes.Set, found func(node, identity string)) (map[string]string, map[string]error) {
	if m.identities != nil {
		return m.identities(set, found)
	}
	identities, failures := map[string]string{}, map[string]error{}
	for name, node := range set {
		if message, wrong := strings.CutPrefix(node.ConfigIdentity, "error: "); wrong {
			failures[name] = errors.New(message)
		} else if node.ConfigIdentity == "" {
			failures[name] = errors.New("does not evaluate")
		} else {
			identities[name] = node.ConfigIdentity
		}
	}
	return identities, failures
}

func (m *modelHosts) Names(ctx context.Context, expr, submission string) ([]string, error) {
	return m.names(ctx, expr, submission)
}

func (m *modelHosts) Build(ctx context.Context, ids []string) (map[string]nix.BuildResult, error) {
	return m.build(ctx, ids)
}

func (m *modelHosts) Outputs(_ context.Context, ids []string) (map[string]string, error) {
	if m.outputs != nil {
		return m.outputs(ids), nil
	}
	outs := map[string]string{}
	for _, id := range ids {
		outs[id] = id + "-out" // as in newFaultRig
		if nix.IsStorePath(id) {
			outs[id] = strings.TrimSuffix(id, ".drv")
		}
	}
	return outs, nil
}

func (m *modelHosts) Closures(_ context.Context, systems []string) (map[string][]nix.Path, error) {
	if m.closures == nil {
		return nil, nil
	}
	return m.closures(systems)
}

func (*modelHosts) Release(...string) error { return nil }

func (*modelHosts) RootsBefore(time.Time) ([]string, error) { return nil, nil }

func (m *modelHosts) ReadKeys(ctx context.Context, node nodes.Node) []tfhosts.KeyFile {
	return keys.NewSources("", nil).Read(ctx, node.Name, node.Keys, nil)
}

func (m *modelHosts) Deploy(ctx context.Context, req runner.Request) tfhosts.Verdict {
	return m.deploy(ctx, req)
}

func (m *modelHosts) Rollback(ctx context.Context, req runner.Request) tfhosts.Verdict {
	return m.rollback(ctx, req)
}

func (m *modelHosts) Reboot(_ context.Context, req runner.Request) tfhosts.Verdict {
	return m.reboot(req)
}

func (m *modelHosts) Observe(_ context.Context, req runner.Request) tfhosts.Observed {
	if m.observe == nil {
		return tfhosts.Observed{Node: req.Name, Running: m.running[req.Name], Profile: m.running[req.Name]}
	}
	return m.observe(req)
}

func (m *modelHosts) CopyAhead(ctx context.Context, req runner.Request) runner.Copied {
	if m.copyAhead == nil {
		return runner.Copied{}
	}
	return m.copyAhead(ctx, req)
}

func (*modelHosts) AddUnchanged(context.Context, runner.Request) {}

func (m *modelHosts) Texts(context.Context, runner.Request, []string) (nix.Texts, error) {
	return nil, errors.New("the model has no files")
}

func (m *modelHosts) Running(_ context.Context, req runner.Request) (string, []nix.Path, error) {
	system := m.running[req.Name]
	if system == "" {
		return "", nil, errors.New("no answer")
	}
	all, err := m.Closures(context.Background(), []string{system})
	return system, all[system], err
}

func (m *modelHosts) Generations(_ context.Context, req runner.Request) (tfhosts.Generations, error) {
	if m.running[req.Name] == "" {
		return tfhosts.Generations{}, errors.New("no answer")
	}
	running := m.running[req.Name]
	return tfhosts.Generations{Running: running, Current: 2, List: []tfhosts.Generation{{Number: 1, System: m.earlier[req.Name]}, {Number: 2, System: running}}}, nil
}

// AwaitLogin finds every machine at once, unless awaitLogin is set.
func (m *modelHosts) AwaitLogin(_ context.Context, req runner.Request) (string, *tfhosts.Verdict) {
	if m.awaitLogin != nil {
		return req.Node.HostKey, m.awaitLogin(req.Name)
	}
	if req.Node.HostKey != "" {
		return req.Node.HostKey, nil
	}
	return "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", nil
}

// Forward connects to a node on which nothing listens, unless forward is set.
func (m *modelHosts) Forward(_ context.Context, node nodes.Node) (state.Forward, error) {
	if m.forward != nil {
		return m.forward(node.Name)
	}
	return dials("", nil)()
}

// outcome is the result of a verb.
type outcome struct {
	code           int
	err            error
	stdout, stderr string
	deployed       []string
	eventsOfTheRun []tfhosts.Event
}

// says reports whether an event of the run contains a text.
func (o outcome) says(text string) bool {
	return slices.ContainsFunc(o.eventsOfTheRun, func(e tfhosts.Event) bool { return strings.Contains(e.Message, text) })
}

func (o outcome) warns() bool {
	return slices.ContainsFunc(o.eventsOfTheRun, func(e tfhosts.Event) bool { return e.Kind == tfhosts.EventWarning })
}

// phases returns the phase markers of a run.
func phases(o outcome) []string {
	var all []string
	for _, e := range o.eventsOfTheRun {
		if e.Kind == tfhosts.EventPhase && (len(all) == 0 || all[len(all)-1] != e.Op) {
			all = append(all, e.Op)
		}
	}
	return all
}

// hintOf returns the hint of an error.
func hintOf(err error) string {
	var exit *tfhosts.ExitError
	if errors.As(err, &exit) {
		return exit.Hint.String()
	}
	return ""
}

// run runs a verb until it ends.
func (r *rig) run(verb string, args ...string) outcome {
	r.tb.Helper()
	v, ok := tfhosts.LookupVerb(verb)
	if !ok {
		r.tb.Fatalf("no verb %q", verb)
	}
	return r.runBy(v, args, Run)
}

// runBy calls by with the rig's Config, and collects the result.
func (r *rig) runBy(v tfhosts.Verb, args []string, by func(context.Context, Config) error) outcome {
	r.tb.Helper()
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	r.mu.Lock()
	r.deployed, r.events = nil, nil
	r.interrupt = func() { cancel(tfhosts.WithExit(tfhosts.ExitInterrupted, "", errors.New("interrupted"))) }
	r.mu.Unlock()
	var stdout, stderr bytes.Buffer
	err := by(ctx, r.config(v, &stdout, &stderr, args))
	r.mu.Lock()
	defer r.mu.Unlock()
	return outcome{tfhosts.ExitCodeOf(err), err, stdout.String(), stderr.String(), append([]string{}, r.deployed...), r.events}
}

// restore runs state-restore.
func (r *rig) restore(local bool) (int, error) {
	err := Restore(context.Background(), r.config(VerbRestore(), nil, nil, nil), local)
	return tfhosts.ExitCodeOf(err), err
}

func (r *rig) config(v tfhosts.Verb, stdout, stderr io.Writer, args []string) Config {
	self, err := os.Executable()
	if err != nil {
		r.tb.Fatal(err)
	}
	var cfg Config
	cfg = Config{
		Loaded: Loaded{
			Setup: r.setup,
			Driver: &modelHosts{
				build: func(_ context.Context, ids []string) (map[string]nix.BuildResult, error) { return r.build(ids) }, closures: r.closures,
				running: r.running,
				deploy: func(ctx context.Context, req runner.Request) tfhosts.Verdict {
					v := r.deploy(ctx, req)
					r.remember(req, v)
					r.mu.Lock()
					defer r.mu.Unlock()
					r.deployed = append(r.deployed, req.Name)
					return v
				},
			},
		},
		Request: Request{
			Verb:           v,
			Args:           args,
			Bootstrap:      r.boot,
			AllowLost:      r.allowLost,
			ReclaimOwnLock: r.reclaim,
			BuildPlan:      r.buildPlan,
			Rollout:        tfhosts.Rollout{MaxFailures: r.maxFailures},
		},
		Environment: Environment{
			StateDir:   r.stateDir(),
			RunID:      func() string { return "myef3k9z" },
			CallerDir:  r.dir,
			Reload:     func(context.Context, bool) (Loaded, error) { return cfg.Loaded, nil },
			Fault:      r.fault,
			Wait:       20 * time.Second,
			Executable: []string{self},
			Engine:     r.find,
			Environ:    append(append(os.Environ(), asRun+"=1"), r.environ...),
			Stdout:     stdout,
			Stderr:     stderr,
			Display:    terminal.Tables{},
			Verbose:    true,
			Ask:        r.ask,
			Events: func(e tfhosts.Event) {
				r.mu.Lock()
				r.events = append(r.events, e)
				on := r.onEvent
				r.mu.Unlock()
				if on != nil {
					on(e)
				}
			},
		},
	}
	if r.configure != nil {
		r.configure(&cfg)
	}
	return cfg
}

// remember changes a model host and its history, as activate.sh does.
func (r *rig) remember(req runner.Request, v tfhosts.Verdict) {
	seen := r.observe(req)
	e := tfhosts.HistoryEntry{Kind: req.Kind(), Before: seen.Running, System: req.Built, Identity: req.Node.ConfigIdentity, Verdict: v.Status}
	if v.Rollback {
		e.Kind = tfhosts.EntryRollback
	}
	if req.OnlyKeys {
		e = tfhosts.HistoryEntry{Kind: tfhosts.EntryKeys, Before: seen.Running, System: seen.Running, Verdict: v.Status}
	}
	switch v.Status {
	case tfhosts.Deployed, tfhosts.Restored, tfhosts.Degraded:
		seen.Running = e.System
		seen.Profile = e.System
	case tfhosts.RolledBack:
	default:
		return
	}
	seen.History = append(slices.Clip(seen.History), e)
	r.changed.Store(req.Name, seen)
}

// observe returns what remember has left on a host.
func (r *rig) observe(req runner.Request) tfhosts.Observed {
	seen, _ := r.changed.LoadOrStore(req.Name, tfhosts.Observed{Node: req.Name})
	return seen.(tfhosts.Observed)
}

func (r *rig) want(code int, verb string, args ...string) outcome {
	r.tb.Helper()
	return r.wantCode(r.tb, code, verb, args...)
}

// wantCode is want for a subtest.
func (r *rig) wantCode(t testing.TB, code int, verb string, args ...string) outcome {
	t.Helper()
	out := r.run(verb, args...)
	if out.code != code {
		t.Fatalf("%s %q: code %d (%v), want %d\n%s\n%s", verb, args, out.code, out.err, code, tail(out.stdout), tail(out.stderr))
	}
	return out
}

// bootstrap runs BOOTSTRAP=1 tf-hosts apply.
func (r *rig) bootstrap(code int, args ...string) outcome {
	r.tb.Helper()
	r.boot = true
	defer func() { r.boot = false }()
	return r.want(code, "apply", args...)
}

func (r *rig) changeNode(name string, change func(*tfhosts.SetupNode)) {
	n := r.setup.Nodes[name]
	change(&n)
	r.setup.Nodes[name] = n
}

// change gives prod.app0 another system.
func (r *rig) change() {
	r.changes++
	r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity = fmt.Sprintf("/nix/store/change%d-app0.drv", r.changes) })
}

func (r *rig) client() *client.Client {
	r.tb.Helper()
	c, err := client.New(client.FromBackend(r.setup.Backend))
	if err != nil {
		r.tb.Fatal(err)
	}
	r.tb.Cleanup(c.Close)
	return c
}

// state returns the state on the server, without any faults.
func (r *rig) state(t testing.TB) []byte {
	t.Helper()
	code, body := r.host.Direct(http.MethodGet, statePath, "")
	if code != http.StatusOK {
		t.Fatalf("the server's state: status %d", code)
	}
	return body
}

func (r *rig) onBackend() gjson.Result { return gjson.ParseBytes(r.state(r.tb)) }

// lockHolder returns the ID of the current lock, or "".
func (r *rig) lockHolder(t testing.TB) string {
	t.Helper()
	raw, err := json.Marshal(client.NewLockInfo("look", ""))
	if err != nil {
		t.Fatal(err)
	}
	lock, unlock, path := "LOCK", "UNLOCK", statePath
	if r.kind == gitlab {
		lock, unlock, path = http.MethodPost, http.MethodDelete, statePath+"/lock"
	}
	code, body := r.host.Direct(lock, path, string(raw))
	if code == http.StatusOK {
		if code, _ := r.host.Direct(unlock, path, string(raw)); code != http.StatusOK {
			t.Fatalf("unlocking again: status %d", code)
		}
		return ""
	}
	holder, ok := api.ParseHolder(body)
	if !ok {
		t.Fatalf("a LOCK is answered with status %d and no holder: %s", code, body)
	}
	return holder.ID
}

// whole requires that nothing was lost: there is no lock, no state waits to be stored, there is one
// lineage, no serial appears twice, and each node is in the state once and not tainted.
func (r *rig) whole(t testing.TB) {
	t.Helper()
	if id := r.lockHolder(t); id != "" {
		t.Errorf("the lock is held by %q", id)
	}
	if left := r.waiting(t); len(left) > 0 {
		t.Errorf("not stored: %q", left)
	}
	var last foreigntest.Stored
	for _, s := range r.host.Stored() {
		switch {
		case last.Body == nil, bytes.Equal(s.Body, last.Body):
		case s.Meta.Lineage != last.Meta.Lineage:
			t.Errorf("lineage %q was stored after %q", s.Meta.Lineage, last.Meta.Lineage)
		case s.Meta.Serial <= last.Meta.Serial:
			t.Errorf("serial %d was stored after %d", s.Meta.Serial, last.Meta.Serial)
		}
		last = s
	}
	stored := r.state(t)
	if !bytes.Equal(stored, last.Body) {
		t.Errorf("the server does not have the state that was stored last")
	}
	nodes, err := state.Nodes(stored)
	if errors.Is(err, state.ErrEncrypted) {
		return
	}
	if got, want := slices.Sorted(maps.Keys(nodes)), tfhosts.SortedNames(r.setup.Nodes); err != nil || !slices.Equal(got, want) {
		t.Errorf("the state has the nodes %q, want %q (%v)", got, want, err)
	}
	for name, n := range nodes {
		if n.Tainted {
			t.Errorf("%s is tainted", name)
		}
	}
}

func tail(s string) string {
	if len(s) > 3000 {
		s = "…" + s[len(s)-3000:]
	}
	return s
}

// endTofu sends a signal to the tofu of the run, and waits until it has ended. Otherwise, it could still store its state on a
// busy machine, or the next run would adopt it.
func (r *rig) endTofu(s syscall.Signal) { r.signalTofu(s, func() bool { return false }) }

// signalTofu sends a signal to the tofu of the run, and waits until done returns true or tofu has ended.
func (r *rig) signalTofu(s syscall.Signal, done func() bool) {
	run := r.ledger(r.tb).Run
	pid, err := tofu.FindProcess(run.RunID, run.Engine)
	if pid == 0 || err != nil {
		r.tb.Errorf("no tofu runs: %v", err)
		return
	}
	_ = syscall.Kill(pid, s) // it may have ended
	for deadline := time.Now().Add(time.Minute); pid != 0 && err == nil && !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			r.tb.Errorf("tofu ignores signal %q", s)
			return
		}
		pid, err = tofu.FindProcess(run.RunID, run.Engine)
	}
}

// interruptTofu interrupts the run, and waits until its tofu has noticed that.
func (r *rig) interruptTofu() {
	r.interrupt()
	r.signalTofu(0, func() bool { return r.hasPrinted("Interrupt received") })
}

// hasPrinted reports whether a tofu of the run has printed a text.
func (r *rig) hasPrinted(text string) bool {
	files, err := filepath.Glob(filepath.Join(r.workDir(), "runs", r.ledger(r.tb).Run.RunID, "*.std*"))
	if err != nil {
		r.tb.Error(err)
	}
	return slices.ContainsFunc(files, func(file string) bool {
		printed, err := os.ReadFile(file)
		return err == nil && strings.Contains(string(printed), text)
	})
}

// order describes a run in a separate process.
type order struct {
	Password           string // of the backend; the JSON of Setup leaves it out
	Setup              *tfhosts.Setup
	Tofu               string
	StateDir, Dir      string
	Verb               string
	Bootstrap, Reclaim bool
	RestoreLocal       bool
	// MoveFrom is that of Config.
	MoveFrom *tfhosts.Setup
	// Control is the server of the test: it deploys, and gets the name of each operation.
	Control string
	// Op is where to stop: by SIGKILL, or with Fail by an error each time.
	Op   string
	Fail bool
}

// process runs a verb in a process of its own, which is killed at the operation op ("": never). It
// returns the exit code, -1 after the kill.
func (r *rig) process(t testing.TB, op string, change func(*order)) (int, string) {
	t.Helper()
	mux := http.NewServeMux()
	mux.HandleFunc("POST /op", func(_ http.ResponseWriter, q *http.Request) {
		var op string
		if json.NewDecoder(q.Body).Decode(&op) == nil && r.onOp != nil {
			r.onOp(op)
		}
	})
	var mu sync.Mutex
	mux.HandleFunc("POST /deploy", func(w http.ResponseWriter, q *http.Request) {
		var what [2]string
		if json.NewDecoder(q.Body).Decode(&what) != nil {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		req := runner.Request{Name: what[0], Node: tfhosts.Node{ConfigIdentity: what[1]}}
		_ = json.NewEncoder(w).Encode(r.deploy(context.Background(), req).Status) // the process may be dead
	})
	control := httptest.NewServer(mux)
	defer control.Close()
	o := order{Setup: r.setup, Password: r.setup.Backend.Password, Tofu: r.find.Explicit, StateDir: r.stateDir(), Dir: r.dir, Control: control.URL, Op: op}
	change(&o)
	b, err := json.Marshal(o)
	if err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	words := append(slices.Clone(r.wrap), self)
	cmd := exec.Command(words[0], words[1:]...)
	cmd.Env = append(append(os.Environ(), r.environ...), asProcess+"="+string(b))
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	_ = cmd.Run() // the exit code is enough
	return cmd.ProcessState.ExitCode(), out.String()
}

// killApply runs an apply that is killed at an operation. Its tofu keeps running.
func (r *rig) killApply(t testing.TB, op string) {
	t.Helper()
	if code, out := r.process(t, op, func(o *order) { o.Verb = "apply" }); code != -1 {
		t.Fatalf("apply: code %d, want to be killed at %s\n%s", code, op, tail(out))
	}
}

// rolledBack is the node that a process rolls back, and rolledBackTo the system.
const (
	rolledBack   = "prod.app1"
	rolledBackTo = "/nix/store/0123456789abcdfghijklmnpqrsvwxyz-before"
)

// processMain is the main function of process.
func processMain() int {
	var o order
	if err := json.Unmarshal([]byte(os.Getenv(asProcess)), &o); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 99
	}
	self, err := os.Executable()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 99
	}
	o.Setup.Backend.Password = o.Password
	post := func(path string, v, answer any) {
		b, err := json.Marshal(v)
		if err != nil {
			return
		}
		resp, err := http.Post(o.Control+path, "application/json", bytes.NewReader(b))
		if err != nil {
			return
		}
		defer resp.Body.Close()
		_ = json.NewDecoder(resp.Body).Decode(answer) // then the answer stays as it is
	}
	fault := func(op string) error {
		post("/op", op, nil)
		switch {
		case op != o.Op:
			return nil
		case o.Fail:
			return errors.New("the test fails this operation")
		}
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // never comes back
		select {}
	}
	hosts := &modelHosts{
		build: func(_ context.Context, ids []string) (map[string]nix.BuildResult, error) {
			built := map[string]nix.BuildResult{}
			for i, id := range ids {
				built[id] = nix.BuildResult{Out: fmt.Sprintf("/nix/store/%032d-%s", i, filepath.Base(id))}
			}
			return built, nil
		},
		closures: func(systems []string) (map[string][]nix.Path, error) {
			closures := map[string][]nix.Path{}
			for _, system := range systems {
				closures[system] = []nix.Path{{Path: system, NarSize: 1}}
			}
			return closures, nil
		},
		deploy: func(_ context.Context, req runner.Request) tfhosts.Verdict {
			v := tfhosts.Verdict{Node: req.Name, Status: tfhosts.Unreachable}
			post("/deploy", []string{req.Name, req.Node.ConfigIdentity}, &v.Status)
			return v
		},
		// In the order of the runner, with its operations.
		rollback: func(ctx context.Context, req runner.Request) tfhosts.Verdict {
			v := tfhosts.Verdict{Node: req.Name, Status: tfhosts.CheckRefused}
			if fault("activate.start") == nil {
				post("/deploy", []string{req.Name, req.Built}, &v.Status)
			}
			return v
		},
	}
	environ := slices.DeleteFunc(os.Environ(), func(kv string) bool { return strings.HasPrefix(kv, asProcess+"=") })
	cfg := Config{
		Loaded: Loaded{Setup: o.Setup, Driver: hosts},
		Environment: Environment{
			StateDir:   o.StateDir,
			CallerDir:  o.Dir,
			Executable: []string{self},
			Engine:     findConfig(o.Tofu),
			Environ:    append(environ, asRun+"=1"),
			Wait:       20 * time.Second,
			Stdout:     os.Stdout,
			Stderr:     os.Stderr,
			Display:    terminal.Tables{},
			Verbose:    true,
			Fault:      fault,
			Events:     func(e tfhosts.Event) { fmt.Fprintln(os.Stderr, "event:", e.Kind, e.Node, e.Op, e.Message) },
		},
		Request: Request{Bootstrap: o.Bootstrap, ReclaimOwnLock: o.Reclaim},
	}
	if o.Setup.RootModule != "" {
		cfg.Steps = provider.NewRuntime(provider.RuntimeConfig{})
	}
	switch o.Verb {
	case "state-restore":
		err = Restore(context.Background(), cfg, o.RestoreLocal)
	case "state-migrate":
		cfg.MoveFrom = o.MoveFrom
		err = Migrate(context.Background(), cfg)
	case "reboot":
		hosts.observe = func(runner.Request) tfhosts.Observed { return tfhosts.Observed{RebootFor: []string{"kernel"}} }
		hosts.reboot = func(req runner.Request) tfhosts.Verdict {
			return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
		}
		cfg.Verb = VerbReboot()
		err = Run(context.Background(), cfg)
	case "rollback":
		cfg.On = []string{rolledBack}
		err = Rollback(context.Background(), cfg, rolledBackTo)
	default:
		cfg.Verb, _ = tfhosts.LookupVerb(o.Verb)
		err = Run(context.Background(), cfg)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err, "hint:", hintOf(err))
	}
	return tfhosts.ExitCodeOf(err)
}
