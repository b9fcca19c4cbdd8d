package remote

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestHostKeyIsAskedForWithoutALogin(t *testing.T) {
	t.Parallel()
	h, other := startSSHD(t), startSSHD(t)
	pin := func(kind string) string { return strings.Join(strings.Fields(h.hostKeys[kind])[:2], " ") }
	for _, row := range []struct {
		name    string
		hostKey string
		known   string // the key in known_hosts
		status  string
		key     string
		want    int
	}{
		{name: "unknown", status: KeyNew, key: pin("ed25519")},
		{name: "pinned", hostKey: h.hostKeys["ed25519"], status: KeyPinned, key: pin("ed25519"), want: 1},
		{name: "RSA key is pinned", hostKey: h.hostKeys["rsa"], status: KeyPinned, key: pin("rsa"), want: 1},
		{name: "two keys are pinned", hostKey: h.hostKeys["rsa"] + "\n" + h.hostKeys["ed25519"], status: KeyPinned, key: pin("ed25519"), want: 2},
		{name: "another key is pinned", hostKey: other.hostKeys["ed25519"], status: KeyChanged, key: pin("ed25519"), want: 1},
		{name: "in known_hosts", known: h.hostKeys["ecdsa"], status: KeyKnown, key: pin("ecdsa"), want: 1},
		{name: "another key in known_hosts", known: other.hostKeys["ecdsa"], status: KeyChanged, key: pin("ecdsa"), want: 1},
		{name: "pinned, and another key in known_hosts", hostKey: h.hostKeys["ed25519"], known: other.hostKeys["ecdsa"], status: KeyPinned, key: pin("ed25519"), want: 1},
	} {
		t.Run(row.name, func(t *testing.T) {
			cfg := testConfig(t)
			if row.known != "" {
				if err := os.MkdirAll(filepath.Join(cfg.Home, ".ssh"), 0o700); err != nil {
					t.Fatal(err)
				}
				writeFile(t, filepath.Join(cfg.Home, ".ssh/known_hosts"), "[127.0.0.1]:"+h.port+" "+row.known)
			}
			target := h.target()
			target.HostKey, target.KeyFile = row.hostKey, "/no/such/key"
			got, err := newTestPool(t, cfg).HostKey(t.Context(), target)
			if err != nil {
				t.Fatal(err)
			}
			if got.Status != row.status || got.Pin != row.key || len(got.Want) != row.want || !strings.Contains(got.Fingerprint, " SHA256:") {
				t.Errorf("HostKey = %+v, want %s %s and %d known keys", got, row.status, row.key, row.want)
			}
			if _, err := os.Stat(cfg.KnownHosts); err == nil {
				t.Error("a key was remembered")
			}
		})
	}
	if n := h.logins(); n != 0 {
		t.Errorf("%d logins, want 0", n)
	}
}

func TestHostKeyOfAHostThatLostThePinnedType(t *testing.T) {
	t.Parallel()
	h := startSSHD(t, "HostKeyAlgorithms rsa-sha2-512")
	got, err := newTestPool(t, testConfig(t)).HostKey(t.Context(), h.target())
	if err != nil {
		t.Fatal(err)
	}
	if got.Status != KeyChanged || !strings.HasPrefix(got.Pin, "ssh-rsa ") {
		t.Errorf("HostKey = %+v, want the RSA key, changed", got)
	}
}

func TestHostKeyBehindAJumpHost(t *testing.T) {
	t.Parallel()
	bastion, h := startSSHD(t), startSSHD(t)
	target := h.target()
	target.Options = append(target.Options, "ProxyJump="+bastion.user+"@127.0.0.1:"+bastion.port)
	writeFile(t, filepath.Join(bastion.dir, "authorized_keys"), readFile(t, h.key+".pub"))
	cfg := testConfig(t)
	got, err := newTestPool(t, cfg).HostKey(t.Context(), target)
	if err != nil || got.Status != KeyPinned {
		t.Errorf("HostKey = %+v, %v, want the pinned key", got, err)
	}
	if b, n := bastion.logins(), h.logins(); b != 1 || n != 0 {
		t.Errorf("%d logins on the jump host and %d on the host, want 1 and 0", b, n)
	}

	writeFile(t, cfg.KnownHosts, "[127.0.0.1]:"+bastion.port+" "+h.hostKeys["ed25519"])
	_, err = newTestPool(t, cfg).HostKey(t.Context(), target)
	var changed *HostKeyError
	if !errors.As(err, &changed) {
		t.Errorf("HostKey behind a jump host with a changed key = %v, want its *HostKeyError", err)
	}
}

func TestHostKeyOfAHostThatDoesNotSpeak(t *testing.T) {
	t.Parallel()
	for name, f := range map[string]*fakeHost{"sends nothing": {mute: true}, "hangs up": {hangUp: true}} {
		cfg := testConfig(t)
		cfg.HandshakeTimeout = 300 * time.Millisecond
		target := f.start(t)
		if _, err := newTestPool(t, cfg).HostKey(t.Context(), target); !errors.Is(err, ErrUnreachable) {
			t.Errorf("HostKey of a host that %s = %v, want ErrUnreachable", name, err)
		}
	}
}
