package steps

import (
	"context"
	"sync/atomic"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

// until waits until a shell condition is true on the host.
func (b *bed) until(condition string) {
	b.t.Helper()
	b.shell("for i in $(seq 600); do if " + condition + "; then exit; fi; sleep 0.1; done; exit 1")
}

// A command outlives the run that started it. The next run waits for it, but not for the daemon that it has started.
func TestSlowCommandOfALostRunOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) { commandOfALostRun(t, b, "root") })
}

func TestSlowCommandOfALostRunWithoutRoot(t *testing.T) {
	t.Parallel()
	commandOfALostRun(t, realHost(t, "sudo"), "plain")
}

func commandOfALostRun(t *testing.T, b *bed, user string) {
	const command = `sleep 3600 & echo $PPID >parent; echo begin >>log
if mkdir first; then until test -e go; do sleep 0.1; done; fi; echo end >>log; touch done`
	for _, tt := range []struct {
		name, edit, meanwhile, want string
		creates                     any
	}{
		{name: "creates", creates: "/srv/turn/done", want: "begin end"},
		{name: "creates exists early", creates: "/srv/turn/first", want: "begin end"},
		{name: "edited", edit: "; true", want: "begin end begin end"},
		{name: "our shells are killed", meanwhile: "p=$(cat /srv/turn/parent); kill -KILL $(ps -o ppid= $p) $p", want: "begin end begin end"},
	} {
		b.shell("rm -rf /srv/turn; mkdir -m 777 /srv/turn")
		step := func(edit string) *Step {
			return newStep(t, "command", Values{"command": command + edit, "creates": tt.creates, "working_dir": "/srv/turn"})
		}
		lost, ended := b.as(user, remote.Become{}), make(chan Result, 1)
		go func() { ended <- lost.Converge(t.Context(), step("")) }()
		b.until("test -e /srv/turn/first")
		_ = lost.Close()
		<-ended
		b.shell(tt.meanwhile)

		// onRetry returns a host that calls a function when it looks for the second time.
		onRetry := func(do func()) *Host {
			h, looks := b.as(user, remote.Become{}), new(atomic.Int32)
			h.cfg.Fault = func(op string) error {
				if op == "observe" && looks.Add(1) == 2 {
					do()
				}
				return nil
			}
			return h
		}
		ctx, cancel := context.WithCancel(t.Context())
		if res := onRetry(cancel).Converge(ctx, step(tt.edit)); res.Err == nil || res.Began {
			t.Errorf("%s: a run that is interrupted while it waits came out %s", tt.name, res.Outcome())
		}
		cancel()
		res := onRetry(func() { b.shell("touch /srv/turn/go") }).Converge(t.Context(), step(tt.edit))
		if got := b.shell("echo $(cat /srv/turn/log); touch /srv/turn/go"); got != tt.want || res.Err != nil {
			t.Errorf("%s: the log is %q, want %q; error: %v", tt.name, got, tt.want, res.Err)
		}
	}
}

// Another run does the work between the reading and the command.
func TestConditionsAreCheckedInTheTurn(t *testing.T) {
	h, done := privateHost(t), t.TempDir()+"/done"
	s := newStep(t, "command", Values{"argv": []string{"mkdir", done}, "creates": done})
	h.cfg.Fault = func(op string) error {
		if op == "command.run" {
			run(t, privateHost(t), s, Changed)
		}
		return nil
	}
	run(t, h, s, Converged)
}
