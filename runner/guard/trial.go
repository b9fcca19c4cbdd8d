package guard

import (
	"context"
	_ "embed" // the scripts
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/keys"
	"fediversity.eu/tf-hosts/runner/system"
)

// Boot describes a reboot into a system that the host has in its store.
type Boot struct {
	// Pending are the parts of the system that only a boot starts, and that differ from the booted ones.
	Pending []string
	// Inhibitors are the changes for which NixOS refuses to switch to the system.
	Inhibitors []string
	// Booted is the system that the host has booted.
	Booted string
	// Proven: the host has booted this very system, so a trial has nothing to return to.
	Proven bool
	// Obstacle is why the host cannot boot the system on trial, as a clause about the host. It is empty if it can.
	Obstacle string
}

//go:embed checkboot.sh
var checkBootBody string

// CheckBoot returns what a reboot into a system would mean for the host. It changes nothing.
func CheckBoot(ctx context.Context, h *host.Host, path string) (Boot, error) {
	var b Boot
	err := h.Step(ctx, "reboot.check", h.Limits.Command, func(ctx context.Context) error {
		answer, err := h.Ask(ctx, system.Systems+system.BootDefault+entryFunctions+checkBootBody, nil, path)
		if err != nil {
			return err
		}
		facts, err := answer.Facts()
		var running, next strings.Builder
		for _, fact := range facts {
			switch value := fact.Value; fact.Key {
			case "pending":
				b.Pending = append(b.Pending, value)
			case "booted":
				b.Booted = value
			case "proven":
				b.Proven = true
			case "obstacle":
				b.Obstacle = value
			case "inhibitors":
				running.WriteString(value + "\n")
			case "next_inhibitors":
				next.WriteString(value + "\n")
			case "init":
				b.Inhibitors = []string{"the init interface"}
			}
		}
		b.Inhibitors = append(b.Inhibitors, system.ChangedInhibitors(running.String(), next.String())...)
		return err
	})
	return b, err
}

// await is follow as a step, through all reboots of a trial boot. It starts and resumes the trial only for an activation a.
// If a is nil, the host rolls back.
func (o *Outcome) await(ctx context.Context, h *host.Host, op string, limit time.Duration, phase string, a *Activation) error {
	for range settleTries {
		err := h.Step(ctx, op, limit, func(ctx context.Context) error { return o.follow(ctx, h, phase) })
		switch {
		case errors.Is(err, remote.ErrBecome) && ctx.Err() == nil:
			o.LoginFailed = errors.Unwrap(err) // without the name of the step
			err = h.Step(ctx, op, limit+h.Limits.BootGuard, func(ctx context.Context) error { return o.awaitRoot(ctx, h) })
		case o.boot == "" && remote.Denied(err) && ctx.Err() == nil: // the switch has ended the session
			until := time.Now().Add(h.Limits.Guard + h.Limits.Connect + remote.LoginPause) // by then, the host has rolled back
			err = h.Step(ctx, op, limit, func(ctx context.Context) error { return h.AwaitLogin(ctx, until) })
		case err != nil && (o.boot == "" || remote.Temporary(err) || ctx.Err() != nil):
			return err
		case err != nil, o.state == "leaving": // a host that starts may refuse logins
			err = o.waitForBoot(ctx, h)
		case o.state == "armed" && a != nil && a.Trial != "": // a run that may not reboot lets the trial expire
			h.Notice("reboot.start", fmt.Sprintf("booting the system on trial; unless tf-hosts can log in within %s, the host returns to %s", h.Limits.BootGuard, o.Fallback))
			if err = h.Step(ctx, "reboot.start", h.Limits.Command, h.Conn().Restart); err == nil {
				err = o.waitForBoot(ctx, h)
			}
		case o.state == "booted" && a != nil:
			err = o.resume(ctx, h, a)
		case o.state == "booted":
			h.Notice(op, "the host is in the trial boot of an earlier run; rebooting into "+o.Fallback)
			err = h.Step(ctx, op, h.Limits.Command, func(ctx context.Context) error {
				_, err := o.launch(ctx, h, "settle")
				return err
			})
		case o.state == "keyless":
			if err := o.sendMissingKeys(ctx, h); err != nil {
				h.Warn(op, "the host rolls back without its keys: "+err.Error())
			}
		default:
			return nil
		}
		if err != nil {
			return err
		}
	}
	return fmt.Errorf("the trial boot does not get beyond the state %q", o.state)
}

//go:embed progress.sh
var progressBody string

// awaitRoot waits until sudo works again, or until the activation has ended without bringing it back.
func (o *Outcome) awaitRoot(ctx context.Context, h *host.Host) error {
	defer h.Waits(0, "cannot become root; waiting for the host to roll back", time.Time{})()
	ask := host.Command(system.RecordFunctions+progressBody, o.Record)
	ask.Become = false
	refusal := o.LoginFailed
	var progress host.Answer
	return remote.Redial{While: func(error) bool { return progress != progressEnded }}.Do(ctx, func() error {
		if err := h.AwaitLogin(ctx, time.Time{}); err != nil { // a connection tries sudo only once
			return err
		}
		now, err := host.AnswerOf(h.Conn().Run(ctx, ask))
		if err != nil {
			return err
		}
		if maySudoAgain(refusal, progress, now) {
			refusal = h.Conn().BecomeRoot(ctx)
		}
		progress = now
		return refusal
	})
}

// progressEnded is the last answer of progress.sh.
const progressEnded = "ended\n"

// maySudoAgain reports whether to try sudo after a refusal. A few wrong passwords can lock the account, so a password is repeated only
// if the host has moved on. before and now are answers of progress.sh; before is empty at first.
func maySudoAgain(refusal error, before, now host.Answer) bool {
	hasMovedOn := now == progressEnded || before != "" && now != before
	return hasMovedOn || !errors.Is(refusal, remote.ErrPassword)
}

// waitForBoot waits until somebody can log in to the next boot, or to the one after it if the next one fails.
func (o *Outcome) waitForBoot(ctx context.Context, h *host.Host) error {
	if o.state == "armed" {
		defer h.Waits(0, "waiting for the host to boot", time.Now().Add(h.Limits.BootGuard))()
	} else {
		defer h.Waits(0, "waiting for the host to boot again", time.Time{})()
	}
	return h.Step(ctx, "reboot.wait", h.Limits.BootGuard+2*h.Limits.Reboot, func(ctx context.Context) error {
		return h.WaitForRestart(ctx, o.boot, (*remote.Conn).WaitForLogin)
	})
}

// resume gives the host the keys that the reboot has removed, and stops the timer of the trial. If the keys cannot be sent,
// the host rolls back.
func (o *Outcome) resume(ctx context.Context, h *host.Host, a *Activation) (err error) {
	files := a.Keys
	verb := "resume"
	if len(files) == 0 && a.LostKeys != nil {
		files, err = a.LostKeys(ctx)
	}
	if err == nil && len(files) > 0 {
		err = keys.Stage(ctx, h, o.Record, files)
	}
	if err != nil {
		o.Rejected = fmt.Errorf("the host did not get its keys: %w", err)
		verb = "settle"
	}
	return h.Step(ctx, "reboot.resume", h.Limits.Command, func(ctx context.Context) error {
		_, err := o.launch(ctx, h, verb)
		return err
	})
}

// sendMissingKeys answers a host that rolls back and asks for its keys, even if none is missing.
func (o *Outcome) sendMissingKeys(ctx context.Context, h *host.Host) error {
	changes, err := keys.Compare(ctx, h)
	if err != nil {
		return err
	}
	return keys.Stage(ctx, h, o.Record, slices.DeleteFunc(slices.Clone(h.Keys), func(f tfhosts.KeyFile) bool {
		return f.Err != nil || !slices.Contains(changes, tfhosts.KeyChange{Name: f.Name, Change: tfhosts.KeyMissing})
	}))
}
