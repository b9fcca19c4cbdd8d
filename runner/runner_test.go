package runner

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mvdan.cc/sh/v3/syntax"

	"fediversity.eu/tf-hosts/runner/host"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/health"
	"fediversity.eu/tf-hosts/runner/system"
)

// Each script is valid for dash. "make lint" runs shellcheck on the artifacts of this test.
func TestScriptsForShellcheck(t *testing.T) {
	files, err := filepath.Glob("*/*.sh")
	if here, hereErr := filepath.Glob("*.sh"); err == nil {
		files, err = append(files, here...), hereErr
	}
	if err != nil || len(files) < 10 {
		t.Fatalf("scripts: %v, %v", files, err)
	}
	scripts := map[string]string{"check.sh": checkScript + fitScript, "known.sh": knownScript, "realise.sh": realiseScript}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		scripts[file] = string(text)
	}
	for name, text := range scripts {
		if got, want := commandsOf(t, host.WithoutComments(text)), commandsOf(t, text); got != want {
			t.Errorf("%s has a line that begins with # and is not a comment, so hosts would not get it", name)
		}
	}
	// SC2015: A && B || C where C may run after A. SC2034, SC2154, SC2317, SC2329: what another part of a script sets or
	// uses. SC2153: names that only look misspelt.
	const lenient = "# shellcheck shell=dash disable=SC2015,SC2034,SC2153,SC2154,SC2317,SC2329\n"
	for name, text := range scripts {
		options := lenient
		if filepath.Dir(name) == "install" { // these are complete scripts
			options, text = "# shellcheck shell=sh\n", strings.TrimPrefix(text, "#!/bin/sh\n")
		}
		file := filepath.Join(t.ArtifactDir(), strings.ReplaceAll(name, "/", "-"))
		if err := os.WriteFile(file, []byte(options+text), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command(fleettest.Tool(t, "dash"), "-n", file).CombinedOutput(); err != nil {
			t.Errorf("dash -n of %s: %v\n%s", name, err, out)
		}
	}
}

func TestStatusOf(t *testing.T) {
	step := func(op string, err error) error { return &host.StepError{Op: op, Err: err} }
	late := func(op string, err error) error { return &host.StepError{Op: op, Limit: time.Second, Err: err} }
	for _, tt := range []struct {
		err  error
		want tfhosts.Status
	}{
		{step("connect", remote.ErrUnreachable), tfhosts.Unreachable},
		{step("connect", remote.ErrAuth), tfhosts.AuthFailed},
		{step("observe", fmt.Errorf("x: %w", remote.ErrBecome)), tfhosts.AuthFailed},
		{step("connect", &remote.HostKeyError{}), tfhosts.HostKeyChanged},
		{step("connect", &remote.OptionError{}), tfhosts.Unreachable},
		{step("observe", remote.ErrTimeout), tfhosts.Timeout},
		{step("observe", remote.ErrLost), tfhosts.Unreachable},
		{late("connect", context.DeadlineExceeded), tfhosts.Unreachable},
		{late("copy", context.DeadlineExceeded), tfhosts.Timeout},
		{step("copy", errors.New("odd")), tfhosts.CopyFailed},
		{fmt.Errorf("%w: x", host.ErrInterrupted), tfhosts.NotStarted},
		{late("activate.wait", remote.ErrUnreachable), tfhosts.Unreachable},
		{late("activate.wait", context.DeadlineExceeded), tfhosts.Timeout},
	} {
		f := failureOf(host.New(host.Config{}), tt.err)
		if f.status != tt.want || f.hint == nil {
			t.Errorf("%v: status %s with hint %q, want %s with a hint", tt.err, f.status, f.hint, tt.want)
		}
	}
}

func TestJudge(t *testing.T) {
	good := system.State{Running: "new", Profile: "new", Default: "new"}
	with := func(s system.State, change func(*system.State)) system.State { change(&s); return s }
	broken := with(good, func(s *system.State) { s.Units.Broken = []string{"a.service"} })
	for _, row := range []struct {
		name      string
		goal      string
		after     system.State
		unhealthy error
		policy    string
		want      tfhosts.Status
		passes    bool
	}{
		{name: "all well", after: good, want: tfhosts.Deployed, passes: true},
		{name: "the boot default is another", after: with(good, func(s *system.State) { s.Default = "old" }), want: tfhosts.Degraded, policy: "warn"},
		{name: "only to boot", goal: system.Boot, after: with(good, func(s *system.State) { s.Running = "old" }), want: tfhosts.RebootPending, passes: true},
		{name: "a unit failed", after: broken, want: tfhosts.Degraded},
		{name: "a unit failed, which is tolerated", after: broken, policy: "warn", want: tfhosts.Degraded, passes: true},
		{name: "a unit had failed before", after: with(good, func(s *system.State) { s.Units.OldFailures = []string{"a.service"} }), want: tfhosts.Deployed, passes: true},
		{name: "a health check failed", after: good, unhealthy: &health.Error{Failed: []string{"web"}, Hint: tfhosts.Say("curl")}, policy: "warn", want: tfhosts.Degraded},
	} {
		t.Run(row.name, func(t *testing.T) {
			if row.goal == "" {
				row.goal = system.Switch
			}
			h := host.New(host.Config{Settings: tfhosts.NodeSettings{OnDegraded: row.policy}})
			outcome := guard.Outcome{Broken: row.after.Units.Broken, Journal: []string{"why"}}
			a := guard.Activation{Wanted: system.Wanted{Path: "new", Goal: row.goal}}
			v := tfhosts.Verdict{Log: []string{"log"}}
			v = finish(t.Context(), h, v, judge(h, a, row.after, outcome, row.unhealthy, &v))
			if v.Status != row.want || v.IsError() == row.passes || v.Message == "" {
				t.Errorf("verdict = %+v, want %s, passes: %v", v, row.want, row.passes)
			}
		})
	}
}

func TestActivationThatFailed(t *testing.T) {
	h := host.New(host.Config{})
	for _, row := range []struct {
		outcome   guard.Outcome
		want      tfhosts.Status
		unchanged bool
	}{
		{guard.Outcome{Result: "rolled_back", Reason: "units failed"}, tfhosts.RolledBack, true},
		{guard.Outcome{Result: "rolled_back", Stranded: remote.ErrUnreachable}, tfhosts.RollbackFailed, true},
		{guard.Outcome{Result: "rollback_failed"}, tfhosts.RollbackFailed, false},
		{guard.Outcome{Result: "locked"}, tfhosts.Locked, true},
		{guard.Outcome{Result: "not_started"}, tfhosts.CheckRefused, true},
		{guard.Outcome{Result: "init_changed"}, tfhosts.CheckRefused, true},
		{guard.Outcome{Result: "check_refused"}, tfhosts.CheckRefused, true},
		{guard.Outcome{Result: "check_failed", Reason: "127"}, tfhosts.CheckRefused, true},
		{guard.Outcome{Result: "check_timeout"}, tfhosts.Timeout, true},
		{guard.Outcome{Result: "unread"}, tfhosts.Timeout, false},
		{guard.Outcome{Result: "no_result"}, tfhosts.RollbackFailed, false},
	} {
		row.outcome.Record = "r"
		f := failureOf(h, notActivated(h, guard.Activation{}, row.outcome, &tfhosts.Verdict{}))
		if f.status != row.want || f.hint == nil || row.outcome.Unchanged() != row.unchanged {
			t.Errorf("%s: %s with hint %q, unchanged: %v; want %s", row.outcome.Result, f.status, f.hint, row.outcome.Unchanged(), row.want)
		}
	}
}

func TestHintOfAFailedBootLoader(t *testing.T) {
	h := host.New(host.Config{Name: "app1"})
	outcome := guard.Outcome{Result: "rolled_back", Log: []string{"Failed to install bootloader"}}
	for isRollback, want := range map[bool]string{false: "--on app1 --install-bootloader", true: "NIXOS_INSTALL_BOOTLOADER=1"} {
		f := failureOf(h, notActivated(h, guard.Activation{}, outcome, &tfhosts.Verdict{Rollback: isRollback}))
		if !strings.Contains(f.hint.String(), want) {
			t.Errorf("rollback %t: hint = %q, want %q in it", isRollback, f.hint, want)
		}
	}
}

func TestHintOfAFailedLogin(t *testing.T) {
	h := host.New(host.Config{Node: tfhosts.Node{Host: "app1.test", KeyFile: "/key"}})
	for _, tt := range []struct {
		err  error
		want string
	}{
		{remote.ErrAuth, "ssh -i /key"},
		{fmt.Errorf("%w: %w", remote.ErrAuth, fs.ErrNotExist), "correct key_file"},
	} {
		if got := failureOf(h, &host.StepError{Op: "connect", Err: tt.err}).hint.String(); !strings.Contains(got, tt.want) {
			t.Errorf("the hint for %v is %q, want %q in it", tt.err, got, tt.want)
		}
	}
}

func TestRestartedHostThatIsNotBack(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want tfhosts.Status
	}{
		{remote.ErrUnreachable, tfhosts.Timeout},
		{fmt.Errorf("x: %w", remote.ErrAuth), tfhosts.AuthFailed},
		{fmt.Errorf("x: %w", &remote.HostKeyError{}), tfhosts.HostKeyChanged},
	} {
		err := notBack(&host.StepError{Op: "reboot.wait", Limit: time.Minute, Err: tt.err}, "old")
		if got := failureOf(&host.Host{}, err).status; got != tt.want {
			t.Errorf("notBack(%v) = %s, want %s", tt.err, got, tt.want)
		}
	}
}

func TestWaitingHostsMakeRoomForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(Config{})
		begun := time.Now()
		var done func()
		// The network is slow for all hosts, so each of them makes room after a while.
		for range cap(r.preparing) + 1 {
			var err error
			if done, err = r.waitForTurn(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if waited := time.Since(begun); waited != prepareTime {
			t.Errorf("one host too many waited %v, want %v", waited, prepareTime)
		}
		for range cap(r.preparing) - 1 {
			if _, err := r.waitForTurn(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		interrupted, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := r.waitForTurn(interrupted); !errors.Is(err, host.ErrInterrupted) {
			t.Errorf("an interrupted host that waits: %v", err)
		}
		done()
		done() // a deploy calls it twice
		if free := cap(r.preparing) - len(r.preparing); free != 1 {
			t.Errorf("after one host was ready there is room for %d, want 1", free)
		}
	})
}

func TestWaitForATurnIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(Config{})
		for range cap(r.preparing) {
			r.preparing <- struct{}{} // these never end
		}
		begun := time.Now()
		done, err := r.waitForTurn(t.Context())
		if waited := time.Since(begun); err != nil || waited != prepareWait {
			t.Fatalf("waited %v, %v; want %v", waited, err, prepareWait)
		}
		if done(); len(r.preparing) != cap(r.preparing) {
			t.Error("a host that was not counted ended the turn of another one")
		}
	})
}

// The host's shell must get each unit as one word, which journalctl matches with its name.
func TestHintForFailedUnits(t *testing.T) {
	hint := degraded(host.New(host.Config{Node: tfhosts.Node{Host: "h"}}), []string{`a\x2db.service`, "c.service"}, "it runs").hint
	far := `ssh() { for last; do :; done; journalctl() { printf '<%s>' "$@"; }; eval "$last"; }; `
	if out, err := exec.Command("sh", "-c", far+hint.String()).CombinedOutput(); err != nil || string(out) != `<-u><a?x2db.service><-u><c.service><-n><100>` {
		t.Errorf("%s\nasks %q, %v", hint, out, err)
	}
}

// A good build with a log of more than 64 MiB was reported as failed.
func TestLongLogOfABuildOnTheHost(t *testing.T) {
	dir := t.TempDir()
	for _, code := range []int{0, 3} {
		noisy := fmt.Sprintf("#!/bin/sh\nyes | head -c 1000000 >&2\necho \"the end of $2\" >&2\necho /nix/store/x\nexit %d\n", code)
		if err := os.WriteFile(filepath.Join(dir, "nix-store"), []byte(noisy), 0o700); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command("sh", "-c", realiseScript, "sh", "x.drv")
		cmd.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH")}
		var stdout, stderr strings.Builder
		cmd.Stdout, cmd.Stderr = &stdout, &stderr
		_ = cmd.Run() // the code is compared
		if got := cmd.ProcessState.ExitCode(); got != code || stdout.Len() > 0 || stderr.Len() > 1<<16 || !strings.HasSuffix(stderr.String(), "the end of x.drv\n") {
			t.Errorf("exit code %d, want %d; %d bytes of output, %d of the log", got, code, stdout.Len(), stderr.Len())
		}
	}
}

// commandsOf returns a script as a shell understands it.
func commandsOf(t *testing.T, script string) string {
	t.Helper()
	var text strings.Builder
	file, err := syntax.NewParser().Parse(strings.NewReader(script), "")
	if err == nil {
		err = syntax.NewPrinter(syntax.Minify(true)).Print(&text, file)
	}
	if err != nil {
		t.Fatal(err)
	}
	return text.String()
}
