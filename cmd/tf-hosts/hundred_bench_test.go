package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"

	"fediversity.eu/tf-hosts/internal/testbed/emulator"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

var fleetSize = flag.Int("fleet.hosts", 100, "the hosts of BenchmarkHundredHosts; at least 40")

// BenchmarkHundredHosts deploys good and bad releases to real hosts, each with its own system, at the default parallelism. The peer is that of
// BenchmarkLinks, also ten at a time. It fails if a bad release is not contained, and its log has the screens that a person would see.
func BenchmarkHundredHosts(b *testing.B) {
	p := newPeersOn(b, slices.Repeat([]fleettest.HostConfig{{NoPenalties: true}}, *fleetSize))
	p.runner = map[string]any{"limits": map[string]any{"guard": 20}}
	h := &hundred{peers: p, b: b, packages: map[string]string{}}
	empty := b.TempDir()
	for i := range pathsOfASystem - 2 {
		h.packages[fmt.Sprint("package-n", i)] = empty
	}
	h.release(nil)
	h.run(0, "apply")
	for _, part := range []struct {
		name string
		run  func()
	}{{"canary", h.canaryCost}, {"edit", h.smallEdit}, {"undo", h.undoAll}, {"bad", h.badReleases}, {"causes", h.twoCauses}, {"silent", h.silentHosts}} {
		b.Run(part.name, func(b *testing.B) {
			h.b = b
			h.t = b
			part.run()
		})
	}
}

type hundred struct {
	*peers
	b *testing.B
	// packages are in every system.
	packages map[string]string
}

// usage is what the deployer has needed for one run. megabytes is the peak of its private memory, without that of Nix.
type usage struct{ seconds, sentKB, megabytes float64 }

// smallEdit changes a service that is not watched.
func (h *hundred) smallEdit() {
	h.release(nil)
	options := fmt.Sprintf("NIX_SSHOPTS=-F %s -o ControlPath=%s/%%h", h.sshConfig(), h.dir)
	var list strings.Builder
	for i, name := range h.names {
		fmt.Fprintln(&list, "root@"+h.fleet.Hosts[i].Addr(), h.systems[name].Out)
	}
	cmd := exec.Command("xargs", "-P10", "-L1", "sh", "-ec", `
		ssh $NIX_SSHOPTS -fNM "$0" >/dev/null 2>&1
		nix copy --no-check-sigs --to "ssh-ng://$0" "$1"
		ssh $NIX_SSHOPTS "$0" "nix-env -p /nix/var/nix/profiles/system --set $1 && $1/bin/switch-to-configuration switch"
		ssh $NIX_SSHOPTS -O exit "$0"`)
	cmd.Env = append(os.Environ(), options)
	cmd.Stdin = strings.NewReader(list.String())
	peer := h.measure(cmd, func() { h.timed(cmd) })
	h.wantHaving(len(h.names))

	h.release(nil)
	h.show(0, "plan")
	own := h.run(0, "apply")
	h.wantHaving(len(h.names))
	h.b.Logf("peer: %s", peer)
	h.b.ReportMetric(own.seconds/peer.seconds, "time")
	h.b.ReportMetric(own.sentKB/peer.sentKB, "bytes")
	h.b.ReportMetric(own.megabytes, "MB")
	h.run(0, "apply")
}

// undoAll kills the first rollback in its middle. Neither can reach the state.
func (h *hundred) undoAll() {
	environ := h.environ
	defer func() { h.environ = environ }()
	h.environ = append(slices.Clip(environ), "TF_HTTP_ADDRESS=http://127.0.0.1:1/down")
	cmd := h.built("rollback", "--last", "--auto-approve")
	var said watched
	cmd.Stderr = &said
	if err := cmd.Start(); err != nil {
		h.b.Fatal(err)
	}
	interruptAfter(h.b, cmd, said.String, fmt.Sprintf("(%d of", len(h.names)/4), syscall.SIGKILL)
	_ = cmd.Wait() // it was killed
	h.show(0, "rollback", "--last", "--auto-approve")
	h.wantHaving(0)
	h.run(0, "rollback", "--last", "--auto-approve")
	h.wantHaving(0)
}

// canaryCost compares small edits of eight hosts with and without canaries, with a service that is watched.
func (h *hundred) canaryCost() {
	const rounds = 3
	eight := *h
	eight.peers = new(*h.peers)
	eight.names = h.names[:8]
	edit := func(flags ...string) float64 {
		eight.release(func(s *fleettest.ClosureSpec) { s.Units = map[string]string{"web.service": listeningService} })
		return eight.run(0, append([]string{"apply", "--on=" + strings.Join(eight.names, ",")}, flags...)...).seconds
	}
	added := 0.0
	for range rounds {
		added += edit() - edit("--batch-size=100%")
	}
	h.version = eight.version
	h.b.ReportMetric(added/rounds, "canary-s")
}

// badReleases requires that each breaks one host, also after a retry, a rollback and a resume without a fix.
func (h *hundred) badReleases() {
	service := func(text string) func(*fleettest.ClosureSpec) {
		return func(s *fleettest.ClosureSpec) { s.Units = map[string]string{"web.service": text} }
	}
	const oneshot = "[Service]\nType=oneshot\nRemainAfterExit=yes\n"
	for _, c := range []struct {
		name   string
		change func(*fleettest.ClosureSpec)
	}{
		{"failed-unit", service(fleettest.FailingUnit())},
		{"crash-loop", service("[Service]\nRestart=always\nExecStart=/bin/sh -c 'sleep 1; exit 1'\n")},
		{"lockout", service(oneshot + "ExecStart=/bin/systemctl stop ssh.socket ssh\nExecStop=/bin/systemctl --no-block start ssh\n")},
		{"one-role", func(s *fleettest.ClosureSpec) {
			role := []string{"web", "db", "mail", "cache", "dns"}[s.Name[len(s.Name)-1]%5]
			s.Units = map[string]string{role + ".service": fmt.Sprintf("%sExecStart=/bin/%t\n", oneshot, role != "mail")}
		}},
	} {
		h.release(c.change)
		h.show(tfhosts.ExitNodesFailed, "apply", "--allow=resume")
		h.run(tfhosts.ExitNodesFailed, "apply", "--allow=resume")
		h.show(0, "rollback", "--last", "--auto-approve")
		h.wantHaving(0)
		h.run(tfhosts.ExitNodesFailed, "apply", "--allow=resume")
		const history = " /nix/var/tf-hosts-history"
		broken := h.count(`grep -E '^[^ ]+ (degraded|rolled_back)'` + history + ` | cut -d ' ' -f 1 | grep -Ff -` + history + ` | cut -d ' ' -f 5 | grep -qF "$system"`)
		h.b.ReportMetric(float64(broken), c.name+"-hosts")
		if broken != 1 {
			h.b.Errorf("%s has broken %d hosts", c.name, broken)
		}
	}
}

// twoCauses shows the longest result: a release goes on to all hosts, and fails on two fifths of them for two reasons.
func (h *hundred) twoCauses() {
	h.release(func(s *fleettest.ClosureSpec) {
		if unit := map[byte]string{'1': "db", '2': "db", '3': "mail", '4': "mail"}[s.Name[len(s.Name)-1]]; unit != "" {
			s.Units = map[string]string{unit + ".service": fleettest.FailingUnit()}
		}
	})
	h.show(tfhosts.ExitNodesFailed, "apply", "--max-failures=100%", "--allow=resume")
}

// silentHosts compares runs on all hosts, of which three in ten drop their packets, with runs on only the others.
func (h *hundred) silentHosts() {
	h.release(nil)
	h.run(0, "apply", "--allow=resume")
	var living []string
	for i, name := range h.names {
		if i%10 >= 3 {
			living = append(living, name)
			continue
		}
		// With Host.Cut, ARP would fail long before the time-out.
		const drop = `ip neighbour replace "$0" lladdr 02:00:00:00:00:01 nud permanent dev "$(ip -o route get "$0" | cut -d ' ' -f 3)"`
		h.timed(exec.Command("sh", "-c", drop, h.fleet.Hosts[i].Addr()))
	}
	only := "--on=" + strings.Join(living, ",")
	h.release(nil)
	without := h.run(0, "apply", only)
	h.release(nil)
	h.b.ReportMetric(h.run(tfhosts.ExitNodesFailed, "apply").seconds-without.seconds, "apply-added-s")
	h.b.ReportMetric(h.run(tfhosts.ExitNodesFailed, "status").seconds-h.run(0, "status", only).seconds, "status-added-s")
	h.show(tfhosts.ExitNodesFailed, "status")
}

// release builds a new system for each host. change may be nil.
func (h *hundred) release(change func(*fleettest.ClosureSpec)) {
	h.version++
	built := make([]*fleettest.Closure, len(h.names))
	tfhosts.Each(len(h.names), runtime.GOMAXPROCS(0)+1, func(i int) {
		spec := fleettest.ClosureSpec{Name: fmt.Sprint("h", i+1), Version: fmt.Sprint(h.version), Trees: h.packages}
		if change != nil {
			change(&spec)
		}
		c, err := fleettest.NewClosure(filepath.Join(h.dir, "systems", spec.Name), spec)
		if err == nil {
			err = c.Build(h.b.Context())
		}
		if err != nil {
			h.b.Error(err)
		}
		built[i] = c
	})
	for i, name := range h.names {
		h.systems[name] = built[i]
		h.onHost(name, h.fleet.Hosts[i])
		h.nodes[name]["nixos_conf"] = built[i].Out
	}
}

// count returns on how many hosts a script succeeds. $system is the newest system of each.
func (h *hundred) count(script string) (n int) {
	for i, name := range h.names {
		out, err := h.fleet.Hosts[i].Shell(h.b.Context(), fmt.Sprintf("system=%s; if %s; then echo yes; fi", h.systems[name].Out, script))
		if err != nil {
			h.b.Fatal(err)
		}
		n += strings.Count(out, "yes")
	}
	return n
}

func (h *hundred) wantHaving(want int) {
	h.b.Helper()
	if n := h.count(`[ "$system" -ef /run/current-system ] || [ "$system" -ef /nix/var/nix/profiles/system ]`); n != want {
		h.b.Fatalf("%d hosts have the newest system, want %d", n, want)
	}
}

// built returns a command of the real program, on a fresh runner.
func (h *hundred) built(args ...string) *exec.Cmd {
	cmd, _, _ := h.with("BOOTSTRAP_STATE_DIR="+filepath.Join(h.b.TempDir(), "work"), "TERM=xterm", "CI=").command(args...)
	cmd.Path = h.binary
	cmd.Stdout = nil
	cmd.Stderr = nil
	return cmd
}

func (h *hundred) run(code int, args ...string) usage {
	h.b.Helper()
	cmd := h.built(args...)
	var out []byte
	used := h.measure(cmd, func() { out, _ = cmd.CombinedOutput() })
	if got := cmd.ProcessState.ExitCode(); got != code {
		h.b.Fatalf("%q: exit %d, want %d\n%s", args, got, code, out)
	}
	h.b.Logf("%.20s: %s, %d lines", strings.Join(args, " "), used, bytes.Count(out, []byte("\n")))
	return used
}

func (u usage) String() string {
	return fmt.Sprintf("%.1f s, %.0f KB for each host, %.0f MB of memory", u.seconds, u.sentKB, u.megabytes)
}

// show runs the program on a terminal of 80 by 40, and logs what stays on it.
func (h *hundred) show(code int, args ...string) {
	h.b.Helper()
	cmd := h.built(args...)
	master, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 40, Cols: 80})
	if err != nil {
		h.b.Fatal(err)
	}
	defer master.Close()
	raw, _ := io.ReadAll(master) // it ends with EIO
	_ = cmd.Wait()
	shown, err := emulator.Show(string(raw), 80, 1000)
	if err != nil {
		h.b.Fatal(err)
	}
	screen := shown.String()
	h.b.Logf("$ tf-hosts %s\n%s", strings.Join(args, " "), screen)
	if got := cmd.ProcessState.ExitCode(); got != code {
		h.b.Fatalf("exit %d, want %d", got, code)
	}
	plan, result, _ := strings.Cut(screen, " RESULT ")
	if strings.Count(plan, "\n") > 40 || strings.Count(result, "\n") > 40 {
		h.b.Error("that does not fit on a screen")
	}
}

// measure calls run, which starts a command and waits for it.
func (h *hundred) measure(cmd *exec.Cmd, run func()) (used usage) {
	mark := fmt.Sprint("BENCHMARK_OF=", os.Getpid())
	cmd.Env = append(cmd.Env, mark)
	ctx, stop := context.WithCancel(h.b.Context())
	var sampling sync.WaitGroup
	sampling.Go(func() {
		others := map[string]bool{}
		for tfhosts.Sleep(ctx, time.Second) == nil {
			used.megabytes = max(used.megabytes, privateMegabytes(mark, others))
		}
	})
	before, err := h.fleet.Sent()
	began := time.Now()
	run()
	seconds := time.Since(began).Seconds()
	stop()
	sampling.Wait()
	after, unread := h.fleet.Sent()
	if err := errors.Join(err, unread); err != nil {
		h.b.Fatal(err)
	}
	used.seconds = seconds
	used.sentKB = float64(after-before) / 1e3 / float64(len(h.names))
	return used
}

var privateKB = regexp.MustCompile(`RssAnon:\s+(\d+)`)

// privateMegabytes adds up the processes with a variable in their environment, except for Nix. others remembers those without it.
func privateMegabytes(variable string, others map[string]bool) (sum float64) {
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		if others[dir] {
			continue
		}
		environ, _ := os.ReadFile(dir + "/environ") // the process may have ended
		status, _ := os.ReadFile(dir + "/status")
		others[dir] = len(environ) > 0 && !bytes.Contains(environ, []byte(variable)) || bytes.HasPrefix(status, []byte("Name:\tnix"))
		if m := privateKB.FindSubmatch(status); m != nil && len(environ) > 0 && !others[dir] {
			kb, _ := strconv.ParseFloat(string(m[1]), 64)
			sum += kb / 1e3
		}
	}
	return sum
}
