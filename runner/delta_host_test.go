package runner_test

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// release returns a system with a program of incompressible bytes, which differs a little in each version.
func (b *bed) release(version string, program []byte) *fleettest.Closure {
	b.t.Helper()
	dir := b.t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "program"), slices.Concat([]byte(version), program), 0o600); err != nil {
		b.t.Fatal(err)
	}
	return b.closure(fleettest.ClosureSpec{Name: "release", Version: version, Trees: map[string]string{"app-" + version: dir}})
}

func TestSlowUpdateTravelsAsADelta(t *testing.T) {
	t.Parallel()
	testDeltas(t, fleettest.Plain)
}

func TestSlowUpdateTravelsAsADeltaToAnOldNix(t *testing.T) {
	t.Parallel()
	testDeltas(t, fleettest.Debian12)
}

func testDeltas(t *testing.T, image fleettest.Image) {
	const size = 3 << 20
	b := newBed(t, fleettest.HostConfig{Image: image, StoreMiB: 64})
	program := make([]byte, size)
	_, _ = rand.Read(program)       // it never fails
	b.shell("ln -sfn bash /bin/sh") // as on NixOS; package transfer has dash
	const running = `$(tr ' ' '\n' </run/current-system/payload | grep -e -app-)`
	const honest = "rm -r /nix/var/nix/profiles/default"
	askedForHashes := func(script string) string {
		return `printf '#!/bin/sh\ncase $* in *--hash*) %s ;; esac\nexec /usr/bin/nix-store "$@"' '` + script + `' >/tmp/nix-store
			install -Dt /nix/var/nix/profiles/default/bin /tmp/nix-store`
	}
	for i, row := range []struct {
		name, before, after string
		isDelta, warns      bool
	}{
		{name: "no base"},
		{name: "an update", isDelta: true},
		{name: "a damaged base", before: "printf 12345678 | dd of=" + running + "/program bs=1 seek=5000 conv=notrunc", warns: true},
		{name: "no zstd", before: "mv /usr/bin/zstd /root", after: "mv /root/zstd /usr/bin"},
		{name: "a host that only knows the name of a base", before: askedForHashes(`{ /usr/bin/nix-store "$@" | tr a-m n-z; exit; }`), after: honest},
		{
			name: "a cut during the question for bases", isDelta: true, after: honest,
			before: askedForHashes(`! mkdir /tmp/once || kill -9 $(grep -ls "^sshd.*root@" /proc/[0-9]*/cmdline | cut -d / -f 3)`),
		},
	} {
		b.row(t, row.name, func(t *testing.T) {
			c := b.release(string(rune('1'+i)), program)
			b.shell(row.before)
			b.ops()
			v := b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Copy: 90}}})
			b.want(v, tfhosts.Deployed, c.Out)
			warns := slices.ContainsFunc(b.events, func(e tfhosts.Event) bool { return e.Kind == tfhosts.EventWarning })
			if isDelta := v.BytesCopied < size/100; isDelta != row.isDelta || warns != row.warns || v.BytesArrived < size {
				t.Errorf("%d bytes were sent for %d; should be a delta: %v; warned: %v", v.BytesCopied, v.BytesArrived, row.isDelta, warns)
			}
			b.shell("nix-store --verify-path $(nix-store --query --requisites " + c.Out + ") && ! ls /nix/var/tf-hosts-delta.* 2>&1\n" + row.after)
		})
	}
}

func TestSlowDeployUsesWhatWasCopiedAhead(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	for _, reboots := range []bool{false, true} {
		c := b.closure(fleettest.ClosureSpec{Name: "ahead", Marker: time.Now().String()})
		req := runner.Request{Name: "prod.h1", Node: b.node(""), Built: c.Out}
		req.Copied = runner.New(b.cfg).CopyAhead(t.Context(), req)
		b.shell("nix-store --gc >/dev/null 2>&1; nix-store --check-validity " + c.Out)
		b.want(tfhosts.Verdict{Status: tfhosts.Unchanged}, tfhosts.Unchanged, old)
		if reboots { // a power cut could have damaged the copy
			if err := b.host.Reboot(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		b.ops()
		v := b.deploy(req)
		b.want(v, tfhosts.Deployed, c.Out)
		if ops := b.ops(); slices.Contains(ops, "copy") || slices.Contains(ops, "copy.verify") != reboots || v.BytesCopied == 0 {
			t.Errorf("after a reboot: %v; %d bytes, and the operations %v", reboots, v.BytesCopied, ops)
		}
		old = c.Out
	}
}
