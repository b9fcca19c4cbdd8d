package remote

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestHostIsOffOnlyIfNothingAnswers(t *testing.T) {
	t.Parallel()
	closed := fmt.Sprint(fleettest.FreePort(t))
	bastion := startSSHD(t, "PermitOpen 127.0.0.1:"+closed, "Ciphers aes256-ctr")
	with := func(options ...string) Target {
		return Target{Host: "127.0.0.1", User: bastion.user, KeyFile: bastion.key, Options: options}
	}
	jump := "ProxyJump=" + bastion.user + "@127.0.0.1:"
	proxy := "ProxyCommand=ssh -F none -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -i " + bastion.key + " -W %h:%p 127.0.0.1 -p "
	expired := &fakeHost{}
	expired.configure = func(c *ssh.ServerConfig) {
		c.PublicKeyCallback = func(ssh.ConnMetadata, ssh.PublicKey) (*ssh.Permissions, error) {
			expired.hangUpAll()
			return nil, errors.New("expired")
		}
	}
	for name, c := range map[string]struct {
		target Target
		isOff  bool
	}{
		"no address":                    {Target{Host: tfhosts.NoAddress("desk")}, true},
		"closed port":                   {with("Port=" + closed), true},
		"expired account":               {expired.start(t), false},
		"hangs up":                      {(&fakeHost{hangUp: true}).start(t), false},
		"no common cipher":              {with("Port="+bastion.port, "Ciphers=aes128-ctr"), false},
		"wrong BindAddress":             {with("Port="+bastion.port, "BindAddress=203.0.113.9"), false},
		"closed behind a jump host":     {with("Port="+closed, jump+bastion.port), true},
		"jump host forbids it":          {with("Port=1", jump+bastion.port), false},
		"jump host is down":             {with(jump + closed), false},
		"closed behind ssh -W":          {with("Port="+closed, proxy+bastion.port), true},
		"bastion of ssh -W refuses":     {with("Port="+closed, proxy+bastion.port+" -l nobody-at-all"), false},
		"bastion of ssh -W is down":     {with(proxy + closed), false},
		"ProxyCommand is not installed": {with("ProxyCommand=/no/such/program"), false},
		"ProxyCommand ends as nc does":  {with("ProxyCommand=false"), true},
		"a byte behind a ProxyCommand":  {with("ProxyCommand=sh -c 'read -r line; echo SSH-2.0-x'"), false},
	} {
		_, err := newTestPool(t, testConfig(t)).Dial(t.Context(), c.target)
		if err == nil || IsOff(err) != c.isOff {
			t.Errorf("%s: IsOff(%v) = %t", name, err, IsOff(err))
		}
	}

	cfg := testConfig(t)
	cfg.HandshakeTimeout = time.Millisecond
	if _, err := newTestPool(t, cfg).Dial(t.Context(), with("ProxyCommand=sleep 60")); !IsOff(err) {
		t.Errorf("a ProxyCommand that gets no answer: %v", err)
	}
}

func TestHostThatHasShownItsKeyIsNotOff(t *testing.T) {
	t.Parallel()
	ctx, timeIsUp := context.WithCancelCause(t.Context())
	defer timeIsUp(nil)
	slow := &fakeHost{configure: func(c *ssh.ServerConfig) {
		c.PublicKeyCallback = func(ssh.ConnMetadata, ssh.PublicKey) (*ssh.Permissions, error) {
			timeIsUp(context.DeadlineExceeded)
			return nil, nil
		}
	}}
	if _, err := newTestPool(t, testConfig(t)).Dial(ctx, slow.start(t)); err == nil || IsOff(err) {
		t.Errorf("IsOff(%v) = %t", err, IsOff(err))
	}
}
