package remote

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Temporary reports whether a host has not answered, or has stopped answering, so that another login may succeed.
func Temporary(err error) bool {
	return errors.Is(err, ErrUnreachable) || errors.Is(err, ErrLost) || errors.Is(err, ErrTimeout) || errors.Is(err, context.DeadlineExceeded)
}

// Refused reports whether a host has answered, but the login does not work. ErrDropped is both Refused and Temporary.
func Refused(err error) bool {
	for _, refusal := range []error{ErrAuth, ErrDropped, ErrBecome, ErrShell, ErrForward} {
		if errors.Is(err, refusal) {
			return true
		}
	}
	return errors.As(err, new(*HostKeyError))
}

// Denied reports whether a host has refused a login for good, so that another attempt fails too unless the host changes.
func Denied(err error) bool { return Refused(err) && !Temporary(err) }

// Starting reports whether err can come from a host that has not finished starting. It may let nobody in yet, or only root, and its
// login key may arrive late. It may also show another host key: that of its image, or of an initrd that asks for the password of a disk.
// Waiting does not help with a key that is revoked, or if no key is known.
func Starting(err error) bool {
	if key, ok := errors.AsType[*HostKeyError](err); ok {
		return !key.Revoked && len(key.Want) > 0
	}
	return Temporary(err) || Refused(err)
}

// MayBeNew reports whether the first login to a new machine may have failed only because it is still starting. Unless its host key is pinned, the machine has no key to change to.
func (t Target) MayBeNew(err error) bool {
	key, isAboutKey := errors.AsType[*HostKeyError](err) // it may be the key of a jump host
	return Starting(err) && (t.HostKey != "" || !isAboutKey || key.isPinned)
}

// LoginPause keeps attempts below the six connections in 30 seconds at which "ufw limit" blocks a client. It counts a blocked one twice.
const LoginPause = 16 * time.Second

// Redial is the one way to wait for a host. Its callers only choose what they wait out, and for how long.
type Redial struct {
	// While reports whether to try again after an error. It is usually Temporary or Starting.
	While func(error) bool
	// Until is the time of the last attempt. If it is zero, only the context ends the wait.
	Until time.Time
	// Notice is called before the first pause. It can be nil.
	Notice func(error)
	// LongestPause is for tests. The default is LoginPause.
	LongestPause time.Duration
}

// Do repeats an attempt until it succeeds, its error is final, or the time is up. It returns the last error that the end of ctx has not
// caused, if there is one. Set Target.RetryRefused to wait out refusals.
func (r Redial) Do(ctx context.Context, attempt func() error) (last error) {
	var streak streak
	for notice := r.Notice; ; notice = nil {
		err := attempt()
		if err == nil {
			return nil
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		streak = streak.after(err)
		pause := min(streak.pause(), cmp.Or(r.LongestPause, LoginPause))
		if !r.Until.IsZero() {
			pause = min(pause, time.Until(r.Until))
		}
		if ctx.Err() != nil || pause <= 0 || !r.While(err) {
			return last
		}
		if notice != nil {
			notice(err)
		}
		if tfhosts.Sleep(ctx, pause) != nil {
			return last
		}
	}
}

// obstacle is why an attempt has failed, as far as that matters for the next pause.
type obstacle int

const (
	absent  obstacle = iota // no route, or a connection that has ended
	closed                  // the port is closed: sshd has not started, or a firewall rejects us
	ignored                 // no answer: the host is down, or a firewall drops our packets
	refused
)

// errNoAnswer comes with ErrUnreachable.
var errNoAnswer = errors.New("no connection")

// streak is the last obstacle, and how often in a row it was met.
type streak struct {
	obstacle obstacle
	count    int
}

func (s streak) after(err error) streak {
	next := streak{obstacle: absent}
	switch {
	case Refused(err):
		next.obstacle = refused
	case errors.Is(err, errNoAnswer):
		next.obstacle = ignored
	case strings.Contains(strings.ToLower(err.Error()), "connection refused"): // from a jump host, it is only text
		next.obstacle = closed
	}
	if next.obstacle == s.obstacle {
		next.count = s.count
	}
	next.count++
	return next
}

// quickAttempts is how often a host is tried each second before a firewall counts as the cause, which more attempts would keep closed.
const quickAttempts = 10

// pause returns how long to wait. sshd adds a penalty of 5 seconds for each refusal and locks a client out at 15 (PerSourcePenalties),
// so those pauses double.
func (s streak) pause() time.Duration {
	switch {
	case s.obstacle == refused:
		return min(time.Second<<min(s.count, 5), LoginPause)
	case s.obstacle != absent && s.count > quickAttempts:
		return LoginPause
	}
	return time.Second
}
