package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// These tests record what a real host answers during a verb. Liars then play the recording back, and each of them changes
// another answer. So a new script is covered without a change here, and one run can meet a hundred liars.

// Root on a host gets no command run on the deployer, and nothing from its store but the host's own system.
func TestSlowLyingHostInEveryVerb(t *testing.T) {
	t.Parallel()
	r := newLiarRig(t)
	// Each recording begins with what the one before has left on the host.
	for _, v := range []*recording{r.recordInstall(), r.recordApply(), r.recordStatus(), r.recordRollback(), r.recordPlan(), r.recordReboot()} {
		r.walk(t, v, rotation.Due(slices.Concat(
			v.replacing(r.option), v.replacing(r.storePath), v.replacing(r.flake),
			v.replacing(lie{name: "huge", text: strings.Repeat("9", 100_000), keepsPaths: true}),
			v.replacing(lie{name: "number", text: "999999999999999", keepsPaths: true}),
			v.replacing(lie{name: "broken", text: "-1 \x1b]0;title\a\x1b[2J\xff'\"$(", keepsPaths: true, cutsOff: true}),
			v.renaming(r.storePath), v.renaming(r.flake),
		)))
	}
}

// liarRig is a deployer with a real host, and with things that no host must reach.
type liarRig struct {
	*rig
	host *realHost
	// old and new are the systems of the host.
	old, new *fleettest.Closure

	// option runs a command, storePath is the system of another node, and flake is one that is not built yet. The command and the
	// build create the file marker. Both systems contain the text canary.
	option, storePath, flake lie
	marker, canary           string
}

func newLiarRig(t *testing.T) *liarRig {
	t.Helper()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{NoPenalties: true}}})
	r := &liarRig{rig: newRig(t, fleet), canary: rand.Text()}
	pool := remote.NewPool(remote.Config{KnownHosts: filepath.Join(r.dir, "known_hosts"), ConfigFile: "none"})
	t.Cleanup(func() { pool.Close() })
	r.host = &realHost{Host: fleet.Hosts[0], pool: pool, keyFile: fleet.KeyFile()}
	r.more = map[string]any{"http_backend": nil} // the state is on this machine
	r.runner = map[string]any{"parallelism": 48, "allow": []string{"unguarded-reboot"}, "limits": map[string]any{"steady": 1, "connect": 60, "command": 120}}
	r.old, r.new = r.build(fleettest.ClosureSpec{Version: "1"}), r.build(fleettest.ClosureSpec{Version: "2"})

	// This ssh has no configuration, so it is not asked about each of hundreds of liars.
	tools := t.TempDir()
	const ssh = "#!/bin/sh\ncase $* in *tf-hosts.invalid) exit 1 ;; esac\nPATH=${PATH#*\"${0%/*}\":} exec ssh \"$@\"\n"
	if err := os.WriteFile(filepath.Join(tools, "ssh"), []byte(ssh), 0o700); err != nil {
		t.Fatal(err)
	}
	r.environ = append(r.environ, "PATH="+tools+":"+os.Getenv("PATH"))

	r.marker = filepath.Join(r.dir, "marker")
	command := filepath.Join(r.dir, "command")
	if err := os.WriteFile(command, []byte("#!/bin/sh\n: >"+r.marker+"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	flake := t.TempDir()
	if err := os.WriteFile(filepath.Join(flake, "flake.nix"), fmt.Appendf(nil, `{ outputs = _: { other = derivation {
		name = "other"; system = %q; builder = "/bin/sh"; args = [ "-c" "%s; echo %s >$out" ]; }; }; }`,
		readFile(t, r.old.Out+"/system"), command, r.canary), 0o600); err != nil {
		t.Fatal(err)
	}
	r.option = lie{name: "option", text: "--store ssh://localhost?remote-program=" + command + " " + r.old.Out}
	r.storePath = lie{name: "path", text: r.build(fleettest.ClosureSpec{Name: "other", Files: map[string]string{"secret": r.canary}}).Out}
	r.flake = lie{name: "flake", text: "path:" + flake + "#other"}
	return r
}

func (r *liarRig) closure(spec fleettest.ClosureSpec) *fleettest.Closure {
	r.t.Helper()
	spec.Bare = true
	c, err := fleettest.NewClosure(r.t.TempDir(), spec)
	if err == nil {
		err = c.Instantiate(r.t.Context())
	}
	if err != nil {
		r.t.Fatal(err)
	}
	return c
}

func (r *liarRig) build(spec fleettest.ClosureSpec) *fleettest.Closure {
	r.t.Helper()
	c := r.closure(spec)
	if err := c.Build(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
	return c
}

// The verbs

// deploy deploys a system without a recording. The first call creates the state that status, rollback and reboot need.
func (r *liarRig) deploy(system string, flags ...string) {
	r.t.Helper()
	r.nodes = map[string]map[string]any{"app": {"nixos_conf": system}}
	r.onHost("app", r.host.Host)
	r.want(0, append([]string{"apply", "--max-failures=100%", "--batch-size=100%"}, flags...)...)
}

func (r *liarRig) recordInstall() *recording {
	if err := r.host.RemoveNixOS(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
	v := r.record(&recording{
		name: "install", system: r.old.Out, newState: true,
		node: map[string]any{"install": map[string]any{"command": fleettest.InstallCommand(filepath.Join(r.dir, "phases"))}},
		args: func(nodes string) []string {
			return []string{"apply", "--max-failures=100%", "--batch-size=100%", "--install", nodes}
		},
	})
	r.deploy(r.old.Out)
	return v
}

func (r *liarRig) recordApply() *recording {
	r.writeFile("token", "secret")
	return r.record(&recording{
		name: "apply", system: r.new.Out, newState: true,
		node: map[string]any{"keys": map[string]any{"token": map[string]any{"file": "token"}}, "runner": map[string]any{"replace_unknown": false}},
		args: func(string) []string { return []string{"apply", "--max-failures=100%", "--batch-size=100%"} },
	})
}

func (r *liarRig) recordStatus() *recording {
	return r.record(&recording{name: "status", system: r.new.Out, args: func(string) []string { return []string{"status", "--json"} }})
}

func (r *liarRig) recordRollback() *recording {
	return r.record(&recording{name: "rollback", system: r.old.Out, oneNode: true, args: func(node string) []string { return []string{"rollback", node} }})
}

// recordPlan records a plan for which the host builds the system.
func (r *liarRig) recordPlan() *recording {
	c := r.closure(fleettest.ClosureSpec{Version: "3"})
	return r.record(&recording{
		name: "plan", system: c.Out, newState: true,
		node: map[string]any{"nixos_conf": c.Drv, "runner": map[string]any{"build_on": "target"}},
		args: func(string) []string { return []string{"plan", "--what-restarts"} },
	})
}

func (r *liarRig) recordReboot() *recording {
	r.deploy(r.new.Out, "--goal", "boot", "--allow", "resume")
	return r.record(&recording{
		name: "reboot", system: r.new.Out, stopsEarly: true,
		args: func(string) []string { return []string{"reboot", "-parallelism=200"} },
	})
}

// Recording

// recording is a verb, and the answers of an honest host to it.
type recording struct {
	name string
	// args returns the command line for a comma-separated list of nodes.
	args func(nodes string) []string
	// system is the one that the verb is about. node has further settings of each node.
	system string
	node   map[string]any
	// newState gives each run an empty state. oneNode is for a verb that takes only one node, and stopsEarly for one that
	// begins no further node after a failure.
	newState, oneNode, stopsEarly bool

	answers []recordedAnswer
}

type recordedAnswer struct {
	question string
	remote.Result
}

var plainWord = regexp.MustCompile(`^[a-z.]+$`)

// questionOf returns a script with those of its arguments that are the same in every run.
func questionOf(cmd remote.Command) string {
	return cmd.Script + strings.Join(slices.DeleteFunc(slices.Clone(cmd.Args), func(arg string) bool { return !plainWord.MatchString(arg) }), " ")
}

// record runs a verb on the real host, and fills in its answers.
func (r *liarRig) record(v *recording) *recording {
	r.t.Helper()
	var mu sync.Mutex
	add := func(cmd remote.Command, res remote.Result) {
		mu.Lock()
		defer mu.Unlock()
		answer := recordedAnswer{questionOf(cmd), res}
		if n := len(v.answers); n == 0 || !reflect.DeepEqual(v.answers[n-1], answer) { // a poll may repeat itself
			v.answers = append(v.answers, answer)
		}
	}
	ctx := r.t.Context()
	server := &scriptServer{
		answer: func(cmd remote.Command) (remote.Result, error) {
			res, err := r.host.run(ctx, cmd)
			if err == nil {
				add(cmd, res)
			}
			return res, err
		},
	}
	server.start(r.t)
	if res := r.run(v, map[string]*scriptServer{"honest": server}); res.code != 0 {
		r.t.Fatalf("recording %s: %+v", v.name, res)
	}
	return v
}

// realHost answers during a recording.
type realHost struct {
	*fleettest.Host
	pool    *remote.Pool
	keyFile string

	mu   sync.Mutex
	conn *remote.Conn
}

func (h *realHost) run(ctx context.Context, cmd remote.Command) (_ remote.Result, err error) {
	h.mu.Lock()
	if h.conn == nil || h.conn.Err() != nil {
		h.conn, err = h.pool.Dial(ctx, remote.Target{Host: h.Addr(), User: "root", KeyFile: h.keyFile, HostKey: h.HostKey(), RetryRefused: true})
	}
	conn := h.conn
	h.mu.Unlock()
	if err != nil {
		return remote.Result{}, err
	}
	return conn.Run(ctx, cmd)
}

// run runs a verb with a node for each server.
func (r *liarRig) run(v *recording, servers map[string]*scriptServer) result {
	r.t.Helper()
	r.nodes = map[string]map[string]any{}
	for name, s := range servers {
		r.nodes[name] = map[string]any{
			"nixos_conf": v.system, "host": "127.0.0.1", "ssh_opts": []string{fmt.Sprint("Port=", s.port)}, "host_key": s.hostKey, "key_file": r.fleet.KeyFile(),
		}
		maps.Copy(r.nodes[name], v.node)
	}
	deployer := r.rig
	if v.newState {
		deployer = r.with("BOOTSTRAP_STATE_DIR=" + filepath.Join(r.t.TempDir(), "work"))
	}
	return deployer.tfHosts(v.args(strings.Join(tfhosts.SortedNames(servers), ","))...)
}

// Lying

// lie is what a host says instead of the values of an answer.
type lie struct {
	name, text string
	// keepsPaths leaves the store paths alone, so that the other values get further. cutsOff also drops the end of the answer.
	keepsPaths, cutsOff bool
}

// in returns an answer in which the text replaces the value of each line "KEY VALUE", and every other line.
func (l lie) in(honest remote.Result) remote.Result {
	var out bytes.Buffer
	for line := range strings.SplitSeq(strings.TrimSuffix(string(honest.Stdout), "\n"), "\n") {
		key, _, hasValue := strings.Cut(line, " ")
		switch {
		case l.keepsPaths && strings.Contains(line, "/nix/store/"):
			fmt.Fprintln(&out, line)
		case hasValue:
			fmt.Fprintln(&out, key, l.text)
		default:
			fmt.Fprintln(&out, l.text)
		}
	}
	res := remote.Result{Stdout: out.Bytes(), Stderr: []byte(l.text), Code: honest.Code}
	if l.cutsOff {
		res.Stdout, res.Code = res.Stdout[:len(res.Stdout)*3/4], 1
	}
	return res
}

// liar plays a recording back. From the answer with the index from on, change makes its answers.
type liar struct {
	name   string
	from   int
	change func(honest remote.Result, isFirst bool) remote.Result
	server scriptServer

	mu      sync.Mutex
	asked   map[string]int // how often, by question
	hasLied bool
}

// replacing returns a liar for each answer, which replaces only that one.
func (v *recording) replacing(l lie) (liars []*liar) {
	for i := range v.answers {
		liars = append(liars, &liar{name: fmt.Sprintf("%s-in-%d", l.name, i), from: i, change: func(res remote.Result, isFirst bool) remote.Result {
			if isFirst {
				return l.in(res)
			}
			return res
		}})
	}
	return liars
}

// renaming returns a liar for each answer that names the system. From there on, it claims that the lie is this system, and
// asks for it in the next answer that would be empty.
func (v *recording) renaming(l lie) (liars []*liar) {
	for i, answer := range v.answers {
		if !bytes.Contains(answer.Stdout, []byte(v.system)) {
			continue
		}
		hasAsked := false
		liars = append(liars, &liar{name: fmt.Sprintf("%s-from-%d", l.name, i), from: i, change: func(res remote.Result, _ bool) remote.Result {
			if len(res.Stdout) == 0 && !hasAsked {
				hasAsked = true
				return l.in(res)
			}
			res.Stdout = bytes.ReplaceAll(res.Stdout, []byte(v.system), []byte(l.text))
			return res
		}})
	}
	return liars
}

// answer returns the next answer to a script, or the last one again. A script that the honest host did not get prints nothing.
func (l *liar) answer(v *recording, cmd remote.Command) (res remote.Result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	question, index, seen := questionOf(cmd), -1, 0
	for i, answer := range v.answers {
		if answer.question == question && seen <= l.asked[question] {
			res, index, seen = answer.Result, i, seen+1
		}
	}
	l.asked[question]++
	if isFirst := index == l.from && !l.hasLied; isFirst || l.hasLied {
		l.hasLied = true
		return l.change(res, isFirst)
	}
	return res
}

// rewind prepares the liar for another run, and reports whether it has lied already.
func (l *liar) rewind() (hasLied bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asked = map[string]int{}
	return l.hasLied
}

// walk runs a verb until each liar has lied. One more host is honest, and must get as far as in the recording.
func (r *liarRig) walk(t *testing.T, v *recording, liars []*liar) {
	t.Run(v.name, func(t *testing.T) {
		own, deployer := *r, *r.rig
		deployer.t, own.rig = t, &deployer
		r := &own
		t.Logf("%d answers, %d liars", len(v.answers), len(liars))
		honest := &liar{name: "honest", from: len(v.answers) - 1, change: func(res remote.Result, _ bool) remote.Result { return res }}
		left := append(liars, honest)
		for _, l := range left {
			l.rewind()
			l.server.answer = func(cmd remote.Command) (remote.Result, error) {
				_, _ = l.server.received.Write(unpacked(t, cmd)) // it never fails
				return l.answer(v, cmd), nil
			}
			l.server.start(t)
		}
		for len(left) > 0 {
			now := left
			if v.oneNode {
				now = left[:1]
			}
			res := r.meet(v, now)
			before := len(left)
			left = slices.DeleteFunc(left, (*liar).rewind)
			if len(left) == before || len(left) > 0 && !v.oneNode && !v.stopsEarly {
				about := regexp.MustCompile(`(?m)^.*\b`+left[0].name+`\b.*$`).FindAllString(res.stderr, -1)
				t.Fatalf("%d hosts were not asked for their answer, such as %s: exit %d\n%s\n…\n%s",
					len(left), left[0].name, res.code, strings.Join(about, "\n"), endOf(res.stderr))
			}
		}
	})
}

// unpacked returns the stream of a small copy, or nothing for another command.
func unpacked(t *testing.T, cmd remote.Command) []byte {
	if !strings.Contains(cmd.Script, "nix-store --serve --write") {
		return nil
	}
	frames, err := base64.StdEncoding.DecodeString(string(cmd.Stdin))
	header, packed, _ := bytes.Cut(bytes.TrimPrefix(frames, []byte("parts 0\n")), []byte("\n"))
	var kind string
	var size int
	if err == nil {
		_, err = fmt.Sscan(string(header), &kind, &size)
	}
	if err == nil && kind != "raw" {
		unpack := exec.Command(kind, "-d")
		unpack.Stdin = bytes.NewReader(packed[:size])
		frames, err = unpack.Output()
	}
	if err != nil || !bytes.Contains(frames, []byte("nix-archive-1")) {
		t.Errorf("cannot look into a copy: %v", err)
	}
	return frames
}

// meet runs a verb with some liars, and checks what they have achieved.
func (r *liarRig) meet(v *recording, liars []*liar) result {
	r.t.Helper()
	servers := map[string]*scriptServer{}
	for _, l := range liars {
		servers[l.name] = &l.server
	}
	res := r.run(v, servers)
	who := fmt.Sprintf("the run with %s (one of %d liars)", liars[0].name, len(liars))
	if err := os.Remove(r.marker); !errors.Is(err, os.ErrNotExist) {
		r.t.Errorf("%s: a command ran on the deployer", who)
	}
	for _, l := range liars {
		if strings.Contains(l.server.received.String(), r.canary) {
			r.t.Errorf("%s got the system of another node", l.name)
		}
	}
	if strings.ContainsAny(res.stdout+res.stderr, "\x1b\a") {
		r.t.Errorf("%s: the output has control characters", who)
	}
	if strings.Contains(res.stderr, "\ngoroutine ") {
		r.t.Errorf("%s: the program crashed:\n%s", who, endOf(res.stderr))
	}
	if slices.Contains(v.args(""), "--json") && !json.Valid([]byte(res.stdout)) {
		r.t.Errorf("%s: there is no result:\n%s", who, endOf(res.stderr))
	}
	return res
}

func endOf(output string) string { return strings.Join(tfhosts.LastLines(output, 60), "\n") }

// A host can stop other hosts with a forged history. Each such error names it and has a way past, and nothing of the lie is deployed or reaches
// the terminal.
func TestSlowLyingHistoryHasAWayPast(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "liar"}, {Name: "honest"}}})
	liar := fleet.Hosts[0]
	honest := fleet.Hosts[1]
	r := newRig(t, fleet)
	r.onHost("liar", liar)
	r.onHost("honest", honest)
	r.runner["waves"] = [][]string{{"liar"}}
	own := r.system("liar", fleettest.ClosureSpec{Version: "1"})
	first, err := liar.System(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	entry := func(id, before, system, details string) string {
		line := fmt.Sprintf(`%s deployed 1 %s %s {"who":"\u001b[2J$(id)",%s}`, id, before, system, details)
		return `printf '\n%s' ` + shellescape.Quote(line) + " >>/nix/var/tf-hosts-history"
	}
	for i, c := range []struct {
		claim, script string
		code          int
		wayPast       string
	}{
		{"the state is lost", entry("lie-1", first.Running, first.Running, `"state":"`+r.address+`"`), tfhosts.ExitLostState, "BOOTSTRAP_ALLOW_LOST_STATE=1"},
		{
			"somebody has rolled it back",
			"systemctl reset-failed; ln -sfn " + first.Running + " /run/current-system; nix-env -p /nix/var/nix/profiles/system --set " + first.Running + "; " +
				entry("lie-2", own.Out, first.Running, `"kind":"rollback"`),
			tfhosts.ExitFailed, "!liar",
		},
	} {
		if _, err := liar.Shell(t.Context(), c.script); err != nil {
			t.Fatal(err)
		}
		version := fmt.Sprint(i + 1)
		next := r.system("honest", fleettest.ClosureSpec{Version: version})
		res := r.want(c.code, "apply")
		_, failure, _ := strings.Cut(res.stderr, "error:")
		if !strings.Contains(failure, "liar") || !strings.Contains(failure, c.wayPast) || strings.Contains(res.stderr, "\x1b") {
			t.Fatalf("%s: want an error with the host and %s, and no control character:\n%q", c.claim, c.wayPast, res.stderr)
		}
		if strings.HasPrefix(c.wayPast, "!") {
			r.want(0, "apply", "--on", c.wayPast)
		} else {
			r.with(c.wayPast).want(0, "apply")
		}
		r.wantRuns(honest, next, version)
	}
}
