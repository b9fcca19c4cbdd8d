package runner_test

import (
	"fmt"
	"os"
	"os/exec"
	"sort"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// BenchmarkCopy compares connecting, copying and syncing in a deploy with "nix copy --to ssh-ng://" over
// OpenSSH and then "sync": 300 MB in 500 paths, over a link with a round trip of 50 ms, in turns. The metrics
// are the ratio of the medians, where less than 1 is faster than nix, and the seconds that the deploy
// waits for the disk. fleettest.CacheDir must be on a real disk.
func BenchmarkCopy(b *testing.B) {
	const pairs = 3
	bed := newBed(b, fleettest.HostConfig{Delay: 25 * time.Millisecond, DurableStore: true})
	old := bed.system().Running
	c := bed.closure(fleettest.ClosureSpec{Name: "copy", PayloadPaths: 500, PayloadBytes: 600_000})
	known := b.TempDir() + "/known_hosts"
	if err := os.WriteFile(known, []byte(bed.host.Addr()+" "+bed.host.HostKey()+"\n"), 0o600); err != nil {
		b.Fatal(err)
	}
	theirs := func() float64 {
		cmd := exec.CommandContext(b.Context(), "nix", "--extra-experimental-features", "nix-command", "copy", "--no-check-sigs", "--to", "ssh-ng://root@"+bed.host.Addr(), c.Out)
		cmd.Env = append(os.Environ(), fmt.Sprintf("NIX_SSHOPTS=-F none -i %s -o IdentitiesOnly=yes -o BatchMode=yes -o UserKnownHostsFile=%s", bed.fleet.KeyFile(), known))
		bed.shell("sync")
		begin := time.Now()
		if out, err := cmd.CombinedOutput(); err != nil {
			b.Fatalf("nix copy: %v\n%s", err, out)
		}
		bed.shell("sync")
		return time.Since(begin).Seconds()
	}
	began := map[string]time.Time{}
	bed.cfg.Fault = func(op string) error {
		began[op] = time.Now()
		return nil
	}
	ours := func() float64 {
		bed.shell("sync")
		v := bed.deploy(runner.Request{Built: c.Out})
		if v.Status != tfhosts.Deployed {
			b.Fatalf("verdict: %s", v)
		}
		return v.Seconds["connect"] + v.Seconds["copy"]
	}
	for b.Loop() {
		var nix, tf, syncs []float64
		for range pairs {
			nix = append(nix, theirs())
			bed.forget(old, c.Out)
			tf = append(tf, ours())
			syncs = append(syncs, began["copy.check"].Sub(began["copy.sync"]).Seconds())
			bed.forget(old, c.Out)
		}
		b.Logf("nix copy and sync %.1f s, tf-hosts %.1f s, of which syncing %.2f s", nix, tf, syncs)
		b.ReportMetric(median(syncs), "sync-s")
		b.ReportMetric(median(tf)/median(nix), "ratio")
	}
}

func median(x []float64) float64 {
	sort.Float64s(x)
	return x[len(x)/2]
}
