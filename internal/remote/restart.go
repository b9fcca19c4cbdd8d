package remote

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// BootIDScript prints an identifier of the boot that a host runs, and fails if the host
// has none. Containers share the boot_id of their kernel, so the start of process 1 is
// part of it.
//
//go:embed bootid.sh
var BootIDScript string

// RestartScript restarts a host; its optional argument is a command line that does so. Call PrepareRestart first.
//
//go:embed restart.sh
var RestartScript string

// startedScript prints the identifier of the boot once the host has reached its default target. A job that goes on after that, such as a
// backup, keeps systemd "starting".
var startedScript = `
PATH=$PATH:/run/current-system/sw/bin
case $(systemctl is-system-running 2>/dev/null) in
initializing | stopping) exit 0 ;;
starting) systemctl --quiet is-active default.target || exit 0 ;;
esac
` + BootIDScript

// startingScript prints it as soon as the host has left its initrd and starts its services.
var startingScript = `
PATH=$PATH:/run/current-system/sw/bin
[ ! -e /etc/initrd-release ] || exit 0
case $(systemctl is-system-running 2>/dev/null) in initializing | stopping) exit 0 ;; esac
` + BootIDScript

// restartPoll is how often a host that is up is asked for its boot.
const restartPoll = 500 * time.Millisecond

var errNotRestarted = errors.New("the host did not go down, or has not finished starting")

// BootID returns an identifier of the boot that the host runs.
func (c *Conn) BootID(ctx context.Context) (string, error) {
	res, err := c.Run(ctx, Command{Script: BootIDScript})
	if err != nil {
		return "", err
	}
	if res.Code != 0 {
		return "", fmt.Errorf("reading the boot ID of %q: %s", c.target.label(), lastLine(res.Stderr))
	}
	return strings.TrimSpace(string(res.Stdout)), nil
}

// PrepareRestart returns the boot that a restart is going to end, for WaitForRestart. The error is ErrOwnHost if this process runs on
// the host.
func (c *Conn) PrepareRestart(ctx context.Context, become bool) (bootID string, _ error) {
	own, err := c.RunsDeployer(ctx, become)
	if err != nil {
		return "", err
	}
	if own {
		return "", ErrOwnHost
	}
	return c.BootID(ctx) // as the login, who may see less of /proc than root
}

// Restart runs RestartScript as root.
func (c *Conn) Restart(ctx context.Context) error {
	res, err := c.Run(ctx, Command{Script: RestartScript, Become: true})
	switch {
	case errors.Is(err, ErrLost): // the host went down before it could reply
		return nil
	case err != nil:
		return err
	case res.Code != 0:
		return fmt.Errorf("restarting %q: exit code %d: %s", c.target.label(), res.Code, lastLine(res.Stderr))
	}
	return nil
}

// WaitForRestart waits until the host has rebooted since bootID, has started completely,
// and lets the user log in. It closes c and returns a new connection.
//
// It keeps trying until ctx ends, also through the refusals of a host that is Starting. The error is that of the last try.
func (c *Conn) WaitForRestart(ctx context.Context, bootID string) (*Conn, error) {
	return c.waitForBoot(ctx, c, c.target, bootID, startedScript)
}

// WaitForLogin is like WaitForRestart, but does not wait until the host has started completely.
func (c *Conn) WaitForLogin(ctx context.Context, bootID string) (*Conn, error) {
	return c.waitForBoot(ctx, c, c.target, bootID, startingScript)
}

// WaitForLoginAs waits for a login after the reboot of a host whose next system has another user or port.
func (c *Conn) WaitForLoginAs(ctx context.Context, target Target, bootID string) (*Conn, error) {
	_ = c.Close() // it belongs to the old boot
	return c.waitForBoot(ctx, nil, target, bootID, startingScript)
}

// waitForBoot waits until a script prints another boot than bootID. It asks conn first, which may be nil.
func (c *Conn) waitForBoot(ctx context.Context, conn *Conn, target Target, bootID, script string) (*Conn, error) {
	target.RetryRefused = true
	// A host that goes down or comes up can break a session in any way.
	mayPass := func(err error) bool { return Starting(err) || !Refused(err) }
	err := Redial{While: mayPass}.Do(ctx, func() (err error) {
		if conn == nil {
			if conn, err = c.pool.Dial(ctx, target); err != nil {
				return err
			}
		}
		if err = conn.awaitRestart(ctx, bootID, script); err != nil {
			_ = conn.Close() // it belongs to the old boot
			conn = nil
		}
		return err
	})
	return conn, err
}

// awaitRestart repeats checkRestarted while the connection works.
func (c *Conn) awaitRestart(ctx context.Context, bootID, script string) error {
	for {
		err := c.checkRestarted(ctx, bootID, script)
		if ctx.Err() != nil && err != nil { // the end of ctx is not the reason
			return errNotRestarted
		}
		if !errors.Is(err, errNotRestarted) || tfhosts.Sleep(ctx, restartPoll) != nil {
			return err
		}
	}
}

// checkRestarted returns nil if the host has started another boot than bootID. A host that goes
// down may keep its connections open and send nothing, so the time limit is short.
func (c *Conn) checkRestarted(ctx context.Context, bootID, script string) error {
	res, err := c.Run(ctx, Command{Script: script, Timeout: 10 * time.Second})
	if err != nil {
		return err
	}
	now := strings.TrimSpace(string(res.Stdout))
	if res.Code != 0 || now == "" || now == bootID {
		return errNotRestarted
	}
	return nil
}
