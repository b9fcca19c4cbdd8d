package host

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestIDsAreNamesOfUnits(t *testing.T) {
	cfg := Config{Name: strings.Repeat("n", 300) + ".a", RunID: "é" + strings.Repeat("r", 300)}
	a, b := New(cfg).ID, New(cfg).ID
	if unit := "tf-hosts-" + a + ".service"; len(unit) > 255 || !strings.HasPrefix(a, "nnn") || a == b {
		t.Errorf("IDs = %q, then %q: want two names of units", a, b)
	}
}

func TestSSHLines(t *testing.T) {
	h := New(Config{Node: tfhosts.Node{Host: "10.0.0.7", Username: "deploy", KeyFile: "/my keys/id", SSHOpts: `["Port=2222"]`}})
	if got, want := h.SSHRoot("true").String(), "ssh -i '/my keys/id' -o Port=2222 deploy@10.0.0.7 'sudo true'"; got != want {
		t.Errorf("SSHRoot() = %q, want %q", got, want)
	}
	h.Node.Host = "[fd00::7]"
	if got := h.SSH("true").String(); !strings.HasSuffix(got, " deploy@fd00::7 true") {
		t.Errorf("SSH() = %q, want the address as ssh takes it", got)
	}
}

func TestStep(t *testing.T) {
	var began []string
	failing := errors.New("injected")
	h := New(Config{Events: func(e tfhosts.Event) { began = append(began, e.Op) }, Fault: func(op string) error {
		if op == "copy" {
			return failing
		}
		return nil
	}})
	waits := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	step, ok := errors.AsType[*StepError](h.Step(t.Context(), "observe", time.Millisecond, waits))
	if !ok || step.Limit != time.Millisecond || h.Seconds["observe"] == 0 {
		t.Errorf("a step that does not end: %v after %v", step, h.Seconds)
	}
	if err := h.Step(t.Context(), "copy", time.Minute, waits); !errors.Is(err, failing) {
		t.Errorf("a fault: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	err := h.Step(ctx, "verify", time.Minute, func(ctx context.Context) error { cancel(); return waits(ctx) })
	if !errors.Is(err, ErrInterrupted) {
		t.Errorf("an interrupted step: %v", err)
	}
	if err := h.Step(ctx, "never", time.Minute, waits); !errors.Is(err, ErrInterrupted) || strings.Join(began, " ") != "observe copy verify" {
		t.Errorf("after the interrupt: %v, steps %v", err, began)
	}
}
