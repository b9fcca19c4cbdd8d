package remote

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Person asks the user for passwords and passphrases, and remembers the answers. The pools of a run share one.
type Person struct {
	// Attend lets a ProxyCommand or an installer ask. It may be nil.
	Attend tfhosts.Attend

	// ask is nil if there is no terminal.
	ask func(ctx context.Context, question string) (string, error)
	// turn is held during a question, and until sudo has checked the answer. Otherwise, all hosts would get a
	// mistyped password at once, which locks an account that they share.
	turn chan struct{}

	mu        sync.Mutex
	keys      map[string]unlockedKey // by path
	first     string                 // the first password that sudo has accepted
	passwords map[string]string      // by login; empty if the user does not know it
	misses    int                    // answers since the last accepted one
	signing   int                    // logins that wait for the agent
}

// NewPerson returns a Person. ask reads a secret from the terminal, and is nil if there is none.
func NewPerson(ask func(ctx context.Context, question string) (string, error)) *Person {
	return &Person{ask: ask, turn: make(chan struct{}, 1), keys: map[string]unlockedKey{}, passwords: map[string]string{}}
}

// canAsk reports whether there is a terminal, and no deadline that would pass while the user types.
func (p *Person) canAsk(ctx context.Context) bool {
	_, hurried := ctx.Deadline()
	return p.ask != nil && !hurried
}

// takeTurn waits until nobody else asks. The turn ends with ctx.
func (p *Person) takeTurn(ctx context.Context) bool {
	select {
	case p.turn <- struct{}{}:
		context.AfterFunc(ctx, func() { <-p.turn })
		return true
	case <-ctx.Done():
		return false
	}
}

// maxTries limits the passwords that one host gets, and the wrong answers in a row. It is the default of sudo.
const maxTries = 3

// known returns the password to try first for a login. givenUp means that no password has worked for it.
func (p *Person) known(login string) (password string, givenUp bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if password, ok := p.passwords[login]; ok {
		return password, password == ""
	}
	if login == localLogin {
		return "", false
	}
	return p.first, p.first == "" && p.misses >= maxTries
}

// hasAccepted reports whether sudo has accepted a password for this very login.
func (p *Person) hasAccepted(login string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.passwords[login] != ""
}

// remember records the password that sudo has accepted for a login, or "" if it has accepted none.
func (p *Person) remember(login, password string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.passwords[login] = password; password != "" {
		p.misses = 0
	}
	if p.first == "" && login != localLogin { // no host gets the password of this machine
		p.first = password
	}
}

// answers returns the function that answers the prompts of one sudo on c: first with the known password, and then
// with what the user types. ctx must end when sudo has accepted or refused them.
func (p *Person) answers(ctx context.Context, c *Conn, canAsk bool) func(try int) string {
	login, hasTurn := c.settings.login(), false
	return func(try int) string {
		defer hold(ctx)()
		if password, _ := p.known(login); try == 0 && password != "" {
			return password
		}
		if !canAsk || try >= maxTries || !hasTurn && !p.takeTurn(ctx) {
			return ""
		}
		hasTurn = true
		if password, givenUp := p.known(login); try == 0 && (password != "" || givenUp) { // another host has asked
			return password
		}
		p.mu.Lock()
		p.misses++
		misses := p.misses
		p.mu.Unlock()
		if misses > maxTries {
			return ""
		}
		question := fmt.Sprintf("sudo password for %s on %s:", c.settings.User, c.target.label())
		if try > 0 {
			question = "the password was refused; " + question
		}
		password, _ := p.ask(ctx, question) // without an answer, sudo fails
		return password
	}
}

// typedLogins returns the methods in which the user types a password or a one-time code. Only a jump host gets them: a pool logs in there once,
// while a node must accept a new login when nobody watches. As with ssh, each question names the login, so that it cannot pass for another's.
func (p *Person) typedLogins(ctx context.Context, login string, onQuestion func()) []ssh.AuthMethod {
	var givenUp error
	asked := map[string]bool{} // in this attempt
	ask := func(question string) (answer string, _ error) {
		defer hold(ctx)()
		onQuestion()
		asks := "asks"
		if asked[question] {
			asks = "has refused that, and asks again"
			clear(asked)
		}
		asked[question] = true
		if givenUp == nil {
			line := tfhosts.ShortLine(strings.Join(strings.Fields(question), " "))
			answer, givenUp = p.ask(ctx, fmt.Sprintf("the jump host %s %s: %s", login, asks, line))
		}
		return answer, givenUp
	}
	interactive := ssh.KeyboardInteractive(func(_, instruction string, questions []string, _ []bool) (_ []string, err error) {
		answers := make([]string, len(questions))
		for i, question := range questions {
			if answers[i], err = ask(instruction + " " + question); err != nil {
				return nil, err
			}
		}
		return answers, nil
	})
	password := ssh.PasswordCallback(func() (string, error) { return ask("password:") })
	return []ssh.AuthMethod{ssh.RetryableAuthMethod(interactive, maxTries), ssh.RetryableAuthMethod(password, maxTries)}
}

// holdKey is the key of a func() (resume func()) in a context, which stops its limits.
type holdKey struct{}

// WithLimit is like context.WithTimeoutCause, but does not count the time in which a login or sudo waits for the user.
// The limit starts again after that. Under an ordinary deadline, the user is not asked for a password.
func WithLimit(parent context.Context, limit time.Duration, cause error) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	timer := time.AfterFunc(limit, func() { cancel(cause) })
	var mu sync.Mutex
	holds := 0
	add := func(n int) {
		mu.Lock()
		defer mu.Unlock()
		timer.Stop()
		if holds += n; holds == 0 {
			timer.Reset(limit)
		}
	}
	ctx = onHold(ctx, func() func() {
		add(1)
		return func() { add(-1) }
	})
	return ctx, func() { add(1); cancel(nil) }
}

// onHold returns a context under which stop is called whenever the limits of WithLimit stop, and its result when they start again.
func onHold(parent context.Context, stop func() (resume func())) context.Context {
	return context.WithValue(parent, holdKey{}, func() func() {
		resumeOuter := hold(parent)
		resume := stop()
		return func() {
			resume()
			resumeOuter()
		}
	})
}

// RunAttended runs a program on this machine that may ask the user. The limits of WithLimit do not count the time for an answer.
func (c *Conn) RunAttended(ctx context.Context, cmd *exec.Cmd) error {
	return c.pool.cfg.Person.Attend.Run(cmd, func() func() { return hold(ctx) })
}

// hold stops the limits of ctx until resume is called.
func hold(ctx context.Context) (resume func()) {
	if stop, ok := ctx.Value(holdKey{}).(func() func()); ok {
		return stop()
	}
	return func() {}
}
