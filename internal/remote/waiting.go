package remote

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A login can wait for a person whom we have not asked: the agent wants a touch or a confirmation, or a ProxyCommand a password.

const (
	// ApprovalLimit is how long such a wait stops the time limits. An agent that hangs in CI looks the same.
	ApprovalLimit = 5 * time.Minute
	// lookEvery is how often holdWhile looks. An agent that needs nobody answers sooner.
	lookEvery = 250 * time.Millisecond
)

// holdWhile stops the limits of ctx whenever isWaiting stays true, and calls report at the beginning and the end of each wait. It works in the
// background until stop.
func holdWhile(ctx context.Context, isWaiting func() bool, report func(begins bool)) (stop func()) {
	ctx, cancel := context.WithTimeout(ctx, ApprovalLimit)
	staysTrue := func() bool { return isWaiting() && tfhosts.Sleep(ctx, lookEvery) == nil && isWaiting() }
	var looking sync.WaitGroup
	looking.Go(func() {
		for tfhosts.Sleep(ctx, lookEvery) == nil {
			if !staysTrue() {
				continue
			}
			resume := hold(ctx)
			report(true)
			for waits := true; waits; {
				waits = staysTrue()
			}
			report(false)
			resume()
		}
	})
	return func() {
		cancel()
		looking.Wait()
	}
}

// agentKey is a key of the agent that notes while it signs.
type agentKey struct {
	ssh.AlgorithmSigner
	isSigning *atomic.Bool
}

func (k agentKey) Sign(rand io.Reader, data []byte) (*ssh.Signature, error) {
	return k.SignWithAlgorithm(rand, data, "")
}

func (k agentKey) SignWithAlgorithm(rand io.Reader, data []byte, algorithm string) (*ssh.Signature, error) {
	k.isSigning.Store(true)
	defer k.isSigning.Store(false)
	return k.AlgorithmSigner.SignWithAlgorithm(rand, data, algorithm)
}

// reportAgent reports one wait for all logins that wait for the agent at the same time.
func (p *Pool) reportAgent(begins bool) {
	person := p.cfg.Person
	person.mu.Lock()
	defer person.mu.Unlock()
	if begins {
		person.signing++
	} else {
		person.signing--
	}
	switch {
	case person.signing == 0:
		p.cfg.Events.Wait("connect.agent", "")
	case person.signing == 1 && begins:
		p.cfg.Events.Wait("connect.agent", "waiting for your SSH agent; touch your key, or confirm its use")
	}
}

// holdForProxy is holdWhile for a ProxyCommand that asks, or that has printed a link to follow, as cloudflared does.
func (p *Pool) holdForProxy(ctx context.Context, node string, link *wire) (stop func()) {
	proxy, ok := link.Conn.(*proxyConn)
	if !ok {
		return func() {}
	}
	needsUser := func() bool { return link.heard.Load() == 0 && (proxy.isAsking.Load() || proxy.invitation() != "") }
	return holdWhile(ctx, needsUser, func(begins bool) {
		if text := proxy.invitation(); begins && text != "" {
			p.emit(tfhosts.EventWarning, node, "connect.banner", "ProxyCommand is waiting: "+text)
		}
	})
}
