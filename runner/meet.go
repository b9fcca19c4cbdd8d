package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/install"
)

// Meet waits until a login to a new machine works, and returns the host key of that connection. If the node has no
// pinned key, any key is accepted, and none is remembered: the caller pins it. The caller also reports the verdict.
func (r *Runner) Meet(ctx context.Context, req Request) (hostKey string, failed *tfhosts.Verdict) {
	h, started := r.host(req), time.Now()
	users := []string{req.Node.Login()}
	if in := req.Settings.Install; in != nil { // the node's user may only exist after the installation
		users = slices.Compact([]string{cmp.Or(in.Username, users[0]), users[0], "root"})
	}
	err := h.Step(ctx, "contact", h.Limits.FirstContact, func(ctx context.Context) (err error) {
		hostKey, err = waitForLogin(ctx, h, users)
		return err
	})
	if err == nil {
		h.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "contact.done"})
		return hostKey, nil
	}
	if step, ok := errors.AsType[*host.StepError](err); ok && step.Limit > 0 {
		err = fmt.Errorf("no login to the new machine within %s: %w", step.Limit, step.Err)
	}
	f := failureOf(h, err)
	switch f.status {
	case tfhosts.HostKeyChanged:
		f.hint = `check on the machine's console that it has the host_key of the output "machines", then apply again`
	case tfhosts.Unreachable, tfhosts.Timeout:
		f.status, f.hint = tfhosts.Unreachable, "check the machine's console and firewall, then apply again; to wait longer, raise runner.limits.first_contact"
	}
	v := tfhosts.Verdict{Node: req.Name, Status: f.status, Sentence: f.Error(), Hint: f.hint, Seconds: h.Seconds, Started: started, Ended: time.Now()}
	v.Code = v.ExitCode()
	return "", &v
}

// waitForLogin tries the users in turn until ctx ends. Until cloud-init has finished, a machine may refuse the login or
// show the host key of its image. sshd adds a penalty of 5 seconds for each refusal, and locks a client out at 15, so
// the pauses grow. The error is that of the last try.
func waitForLogin(ctx context.Context, h *host.Host, users []string) (hostKey string, last error) {
	target, err := remote.TargetOf(h.Name, h.Node, h.Settings)
	if err != nil {
		return "", err
	}
	target.RetryRefused, target.NewMachine = true, true
	for refusals := 0; ; {
		target.User = users[refusals%len(users)]
		hostKey, err = tryLogin(ctx, h, target)
		if image := target; host.Temporary(err) && h.Settings.Install != nil && target.HostKey != "" { // see install.Find
			image.OtherPort = install.Port
			if key, other := tryLogin(ctx, h, image); other == nil || errors.Is(other, remote.ErrAuth) || errors.Is(other, remote.ErrShell) {
				hostKey, err = key, other
			}
		}
		if err == nil {
			return hostKey, nil
		}
		if last == nil || ctx.Err() == nil { // the end of ctx is not the reason
			last = err
		}
		pause := time.Second
		switch key, wrongKey := errors.AsType[*remote.HostKeyError](err); {
		case wrongKey && target.HostKey != "" && !key.Revoked,
			errors.Is(err, remote.ErrAuth), errors.Is(err, remote.ErrShell), errors.Is(err, remote.ErrDropped):
			refusals++
			pause = min(time.Second<<min(refusals, 4), 10*time.Second)
		case !host.Temporary(err):
			return "", last
		}
		if tfhosts.Sleep(ctx, pause) != nil {
			return "", last
		}
	}
}

// tryLogin also runs a command, because cloud images accept the key of root only to print the name of another user.
func tryLogin(ctx context.Context, h *host.Host, target remote.Target) (hostKey string, err error) {
	ctx, cancel := remote.WithLimit(ctx, h.Limits.Connect, remote.ErrTimeout)
	defer cancel()
	conn, err := h.Dial(ctx, target)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	_, err = conn.Run(ctx, remote.Command{Script: "true"})
	return conn.HostKey(), err
}
