package runner_test

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"sort"
	"strconv"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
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

// BenchmarkLargePath copies a path of 1 GB, and then its next version as deltas. The metrics are the most memory that all programs of the copy
// have had on the host at one time.
func BenchmarkLargePath(b *testing.B) {
	bed := newBed(b, fleettest.HostConfig{Delay: 10 * time.Millisecond})
	program := make([]byte, 1<<30)
	for i := 0; i < len(program); i += 1 << 20 {
		_, _ = rand.Read(program[i : i+100_000]) // it never fails
	}
	bed.shell(`cat >/tmp/peak <<'END'
most=0
while sleep 0.1; do
	now=$(grep -lsE '^Name:.(nix-store|zstd|dd|cat)$' /proc/[0-9]*/status | xargs -r grep -hs ^VmRSS | awk '{ n += $2 } END { print n + 0 }')
	[ "$now" -le "$most" ] || echo "$((most = now))" >/tmp/most
done
END`)
	for b.Loop() {
		for version, metric := range []string{"whole", "delta"} {
			c := bed.release(fmt.Sprint(version+1), program)
			bed.shell("systemd-run --unit=peak sh /tmp/peak")
			v := bed.deploy(runner.Request{Built: c.Out})
			bed.want(v, tfhosts.Deployed, c.Out)
			kib, err := strconv.ParseFloat(bed.shell("systemctl stop peak; cat /tmp/most"), 64)
			if err != nil {
				b.Fatal(err)
			}
			b.ReportMetric(kib/1000, metric+"-host-MB")
			b.ReportMetric(float64(v.BytesCopied)/1e6, metric+"-sent-MB")
			b.Cleanup(func() { deleteFromStore(b, c) })
		}
	}
}

// deleteFromStore removes a system of release from this machine, because it is large.
func deleteFromStore(b *testing.B, c *fleettest.Closure) {
	const script = `nix-store --delete --ignore-liveness $(nix-store --query --referrers-closure $(cat "$1/payload"))`
	if out, err := exec.Command("sh", "-c", script, "sh", c.Out).CombinedOutput(); err != nil {
		b.Logf("%s stays in the store: %v\n%s", c.Out, err, out)
	}
}
