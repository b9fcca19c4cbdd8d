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

// AwaitLogin waits until a login to a new machine works, and returns the host key of that connection. If the node has no pinned key, it
// accepts the key of any host that is new, and remembers none: the caller pins it. The caller also reports the verdict.
func (r *Runner) AwaitLogin(ctx context.Context, req Request) (hostKey string, failed *tfhosts.Verdict) {
	h := r.host(req)
	started := time.Now()
	hostKey, err := awaitLogin(ctx, h, req)
	if err == nil {
		h.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "contact.done"})
		return hostKey, nil
	}
	f := failureOf(h, err)
	v := tfhosts.Verdict{Node: req.Name, Status: f.status, Message: f.Error(), Hint: f.hint, Seconds: h.Seconds, Started: started, Ended: time.Now()}
	v.Code = v.ExitCode()
	return "", &v
}

// awaitLoginIfSkipped checks a new machine that has no pinned key, because AwaitLogin has failed and a saved plan does not repeat it.
func awaitLoginIfSkipped(ctx context.Context, h *host.Host, req Request) error {
	if req.Node.HostKey != "" || req.Install.Created.IsZero() {
		return nil
	}
	_, err := awaitLogin(ctx, h, req)
	return err
}

// contact is the result of a login.
type contact struct {
	hostKey string
	age     time.Duration
}

func awaitLogin(ctx context.Context, h *host.Host, req Request) (hostKey string, _ error) {
	users := []string{req.Node.Login()}
	if in := req.Settings.Install; in != nil { // the node's user may only exist after the installation
		users = slices.Compact([]string{cmp.Or(in.Username, users[0]), users[0], "root"})
	}
	var c contact
	err := h.Step(ctx, "contact", h.Limits.FirstContact, func(ctx context.Context) (err error) {
		c, err = waitForLogin(ctx, h, users)
		return err
	})
	if err == nil {
		return c.hostKey, checkNew(h, req, c)
	}
	if step, ok := errors.AsType[*host.StepError](err); ok && step.Limit > 0 {
		err = fmt.Errorf("no login to the machine within %s: %w", step.Limit, step.Err)
	}
	f := failureOf(h, err)
	switch f.status {
	case tfhosts.HostKeyChanged:
		f.hint = tfhosts.Say(`check on the machine's console that it has the pinned key; if a circuit has the host_key of an earlier machine, remove that; then apply again`)
	case tfhosts.Unreachable, tfhosts.Timeout:
		f.status = tfhosts.Unreachable
		f.hint = tfhosts.Say("check the machine's console and firewall, then apply again; to wait longer, raise runner.limits.first_contact")
	}
	return "", f
}

// olderHost describes a host for which OwnMachine.CanBe is false.
func olderHost(req Request, age time.Duration) string {
	if age == install.UnknownAge {
		return fmt.Sprintf("the host at %s may be another machine: it does not show when it has booted", req.Node.Host)
	}
	return fmt.Sprintf("the host at %s may be another machine: it was running before tf-hosts created the machine of this node", req.Node.Host)
}

// checkNew refuses a host that is older than the machine of its node. If its key is pinned, it is the right host, and only loses
// the permission to be erased.
func checkNew(h *host.Host, req Request, c contact) error {
	machine := req.Install.OwnMachine
	if machine.Created.IsZero() || machine.CanBe(c.hostKey, c.age) {
		return nil
	}
	if req.Node.HostKey != "" {
		if req.Settings.Install != nil {
			h.Warn("contact", "the host was running before tf-hosts created its machine, so only --install can erase it")
		}
		return req.remember(tfhosts.OwnMachine{})
	}
	if !slices.Contains(machine.Strangers, c.hostKey) {
		machine.Strangers = append(slices.Clone(machine.Strangers), c.hostKey)
	}
	if err := req.remember(machine); err != nil {
		return err
	}
	return &failure{
		status: tfhosts.CheckRefused,
		err:    errors.New(olderHost(req, c.age) + "; its key was not pinned, and nothing was changed"),
		hint:   tfhosts.Say(fmt.Sprintf(`correct the address in the output "machines"; if it is the right host, set its host_key there to %q`, c.hostKey)),
	}
}

// waitForLogin tries the users in turn until ctx ends. Until cloud-init has finished, a machine may refuse the login or
// show the host key of its image. The error is that of the last try.
func waitForLogin(ctx context.Context, h *host.Host, users []string) (c contact, err error) {
	target, err := remote.TargetOf(h.Name, h.Node, h.Settings)
	if err != nil {
		return contact{}, err
	}
	target.RetryRefused = true
	target.NewMachine = true
	refusals := 0
	notice := func(err error) { h.Notice("contact", "waiting for a login to the machine: "+err.Error()) }
	err = remote.Redial{While: target.MayBeNew, Notice: notice}.Do(ctx, func() (err error) {
		target.User = users[refusals%len(users)]
		c, err = tryLogin(ctx, h, target)
		if image := target; remote.Temporary(err) && h.Settings.Install != nil && target.HostKey != "" { // see install.Find
			image.OtherPort = install.Port
			if there, other := tryLogin(ctx, h, image); other == nil || install.IsWrongUser(other) {
				c = there
				err = other
			}
		}
		if remote.Refused(err) {
			refusals++
		}
		return err
	})
	return c, err
}

// tryLogin logs in and reads the age of the host. A login alone proves little: cloud images accept the key of root only to
// print the name of another user.
func tryLogin(ctx context.Context, h *host.Host, target remote.Target) (contact, error) {
	ctx, cancel := remote.WithLimit(ctx, h.Limits.Connect, remote.ErrTimeout)
	defer cancel()
	conn, err := h.Dial(ctx, target)
	if err != nil {
		return contact{}, err
	}
	defer conn.Close()
	age, err := install.Age(ctx, conn)
	return contact{hostKey: conn.HostKey(), age: age}, err
}
