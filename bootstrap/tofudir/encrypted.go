package tofudir

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Both patterns may match too much, which only costs time.
var (
	encryptionBlock = regexp.MustCompile(`(?m)^\s*encryption\b|"encryption"`)
	// usesModule matches settings that depend on the root module: on its values, or on relative paths.
	usesModule = regexp.MustCompile(`\b(var|local|path)\.|file|command`)
)

// MayEncrypt reports whether the user's files or TF_ENCRYPTION may configure encryption.
func (w *Dir) MayEncrypt() bool {
	return getenv(w.cfg.Environ, "TF_ENCRYPTION") != "" || w.mentions(encryptionBlock)
}

// NeedsTofu reports whether Readable would run OpenTofu for a state. It is cheaper than Open.
func NeedsTofu(s *tfhosts.Setup, environ []string, state []byte) bool {
	sources, _ := language.ReadAny(s.Circuits...) // a plain state does not depend on broken files
	return state != nil && (isEncrypted(state) || getenv(environ, "TF_ENCRYPTION") != "" || hasEncryptionBlock(sources))
}

func hasEncryptionBlock(sources []language.Source) bool {
	return slices.ContainsFunc(sources, func(s language.Source) bool { return encryptionBlock.Match(s.Text) })
}

func isEncrypted(state []byte) bool { return gjson.GetBytes(state, "encrypted_data").Exists() }

// Readable returns a state without its encryption. The result is only in memory. If encryption is configured, OpenTofu also
// has to accept a plain state, because anybody who can write to the backend can forge one.
//
// It works before and after Connect. It runs OpenTofu unless the last call had the same state, so no other command may be
// running then.
func (w *Dir) Readable(ctx context.Context, state []byte) ([]byte, error) {
	if state == nil || !isEncrypted(state) && !w.MayEncrypt() {
		return state, nil
	}
	if !bytes.Equal(state, w.pulledFrom) {
		pulled, err := w.onCopy(ctx, state, func(c tofu.Call, _ *relay.Relay) ([]byte, error) { return w.pull(ctx, c, state) })
		if err != nil {
			return nil, cmp.Or(tfhosts.Interrupted(ctx, "while reading the state"), err)
		}
		w.pulledFrom = state
		w.pulled = pulled
	}
	return w.pulled, nil
}

// Encrypt undoes Readable for a state that is going to replace stored. OpenTofu raises its serial.
func (w *Dir) Encrypt(ctx context.Context, state, stored []byte) ([]byte, error) {
	if !isEncrypted(stored) && !w.MayEncrypt() {
		return state, nil
	}
	return w.onCopy(ctx, stored, func(c tofu.Call, copied *relay.Relay) ([]byte, error) {
		if err := w.push(ctx, c, state); err != nil {
			return nil, fmt.Errorf("encrypting the state: %w", err)
		}
		encrypted, _ := copied.LastState()
		return encrypted, nil
	})
}

// onCopy runs a command of OpenTofu on a copy of a state, so that it records nothing and needs no backend.
func (w *Dir) onCopy(ctx context.Context, state []byte, command func(tofu.Call, *relay.Relay) ([]byte, error)) (_ []byte, err error) {
	r, err := relay.New(relay.Config{Upstream: stateCopy(state)})
	if err != nil {
		return nil, err
	}
	endpoint, err := r.Start(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.Close(context.WithoutCancel(ctx))) }()
	if w.env == nil {
		defer w.Disconnect()
		if err := w.configure(ctx, Graph{Endpoint: endpoint, NodesInPlan: true}); err != nil {
			return nil, err
		}
	}
	return command(tofu.Call{Env: endpoint.Env()}, r)
}

// pull runs "tofu state pull". state is what the backend of the call has.
func (w *Dir) pull(ctx context.Context, c tofu.Call, state []byte) ([]byte, error) {
	var stdout, stderr bytes.Buffer
	err := w.run(ctx, "state pull", tofu.Call{Env: c.Env, Stdout: &stdout, Stderr: &stderr}, func(c tofu.Call) error { return w.runner.StatePull(ctx, c) })
	pulled := stdout.Bytes()
	pulled = pulled[bytes.LastIndex(pulled, []byte("\n{"))+1:] // warnings come first
	if err == nil && gjson.ValidBytes(pulled) {
		return pulled, nil
	}
	what := "decrypt the state"
	hint := "use the encryption block or the TF_ENCRYPTION with which it was written, and their variables; nothing is lost"
	if !isEncrypted(state) {
		what = "read the state, which is not encrypted"
		hint = `if you are turning encryption on, add a fallback with the method "unencrypted" for one apply`
	}
	return nil, tfhosts.WithExit(tfhosts.ExitFailed, hint, fmt.Errorf("OpenTofu cannot %s:\n%s", what, cmp.Or(string(bytes.TrimSpace(stderr.Bytes())), fmt.Sprint(err))))
}

// stateCopy is an upstream that has one state, and accepts every request without storing anything.
type stateCopy []byte

func (c stateCopy) Get(context.Context) ([]byte, error)      { return c, nil }
func (stateCopy) Post(context.Context, string, []byte) error { return nil }
func (stateCopy) Lock(context.Context, api.LockInfo) error   { return nil }
func (stateCopy) Unlock(context.Context, api.LockInfo) error { return nil }
