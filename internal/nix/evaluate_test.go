package nix

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestEvaluationsEatTheMemory(t *testing.T) {
	const gib = 1 << 20
	for _, c := range []struct {
		cores, free, peak, waiting int
		want                       []int // systems of each process that runs at once
	}{
		{16, 24 * gib, 0, 100, []int{1, 1, 1, 1, 1, 1, 1, 1}},
		{16, 24 * gib, 5 * gib / 2, 100, []int{1, 1, 1, 1, 1, 1, 1, 1}}, // desktops with two specialisations
		{2, 24 * gib, 0, 20, []int{4, 4}},
		{2, 24 * gib, 3 * gib / 4, 20, []int{10, 10}},
		{2, 24 * gib, 3 * gib / 4, 3, []int{2, 1}},
		{2, 8 * gib, gib, 20, []int{4, 3}},
		{4, 64 * gib, gib, 1, []int{1}},
		{8, 4 * gib, gib, 20, []int{1, 1, 1}},
		{8, gib / 2, gib, 20, []int{1}},
		{8, 0, gib, 20, []int{1}}, // not known
	} {
		var got []int
		cores, room, waiting := c.cores, fitting(c.free, c.peak), c.waiting
		for n := 1; n > 0; cores, room, waiting = cores-1, room-n, waiting-n {
			if n = together(cores, room, waiting); n > 0 {
				got = append(got, n)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%d cores, %d KiB free, %d KiB each: %d systems are evaluated by %v, want %v", c.cores, c.free, c.peak, c.waiting, got, c.want)
		}
	}
	if runtime.GOOS == "linux" && availableKiB() <= 0 {
		t.Errorf("availableKiB() = %d, want what the kernel reports", availableKiB())
	}

	var e evaluations
	if _, err := e.begin(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	e.end(1, 100*gib) // more than any machine of the tests has
	if n, err := e.begin(t.Context(), 5); n != 1 || err != nil {
		t.Fatalf("%d large systems together, %v", n, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := e.begin(ctx, 1); !errors.Is(err, context.Canceled) {
		t.Errorf("a second large evaluation begins beside the first: %v", err)
	}
	second := make(chan error)
	go func() {
		_, err := e.begin(t.Context(), 1)
		second <- err
	}()
	e.end(1, 0)
	if err := <-second; err != nil {
		t.Errorf("the second evaluation after the first has ended: %v", err)
	}
}

func TestEvaluationIsMeasured(t *testing.T) {
	t.Parallel()
	c := client(t)
	res, err := c.runIn(t.Context(), "", c.argv("nix-instantiate", "--eval", "--strict", "-E", "builtins.length (builtins.genList (x: [ x ]) 3000000)"), nil)
	if err != nil || res.peakKiB < 100<<10 {
		t.Errorf("an evaluation of 3 million lists takes %d KiB, %v", res.peakKiB, err)
	}
}

func TestWarningsOfNixOS(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		stderr string
		want   []string
	}{
		"Nix 2.26": {
			"warning: Git tree '/a' is dirty\nevaluation warning: The option x is deprecated.\n                    Use y.\nevaluation warning: second\nbuilding '/nix/store/a.drv'\n",
			[]string{"The option x is deprecated. Use y.", "second"},
		},
		"Nix 2.18": {
			"trace: evaluation warning: The option x is deprecated.\nUse y:\n\n  y = 1;\ntrace: warning: second\nwarning: you did not specify '--add-root'\n",
			[]string{"The option x is deprecated. Use y: y = 1;", "second"},
		},
		"Lix": {
			"warning: x is deprecated.\n         Use y.\nwarning: old syntax\n         at /a.nix:1:2:\n            1| password = 1;\n",
			[]string{"x is deprecated. Use y.", "old syntax at /a.nix:1:2:"},
		},
		"the machine and the network": {
			"warning: error: unable to download 'x'; retrying in 1 ms\nwarning: unknown setting 'x'\nwarning: ignoring untrusted substituter 'x'\n", nil,
		},
		"none": {"warning: Git tree '/a' is dirty\ntrace: x\n", nil},
	} {
		if diff := cmp.Diff(c.want, nixosWarnings(c.stderr)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}

	c := client(t)
	var got []string
	c = c.WithEvents(func(e tfhosts.Event) { got = append(got, e.Kind+": "+e.Message) })
	dir := t.TempDir()
	writeFile(t, dir, "system.nix", systemNix)
	// As lib.warn of nixpkgs does it.
	writeFile(t, dir, "warns.nix", `(builtins.warn or (text: builtins.trace "`+"\x1b[1;35mevaluation warning:\x1b[0m"+` ${text}")) "The option x is deprecated.\nUse y." (import ./system.nix { })`)
	for range 2 { // two nodes
		if _, err := c.Identity(t.Context(), dir, "warns.nix", ""); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff([]string{"warning: The option x is deprecated. Use y."}, got); diff != "" {
		t.Errorf("events (-want +got):\n%s", diff)
	}
}
