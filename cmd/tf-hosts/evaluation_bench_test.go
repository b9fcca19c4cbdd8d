package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// slowFleet is a flake whose systems take seconds to evaluate, and a setup for it whose deploys do nothing.
type slowFleet struct {
	*comparison
	flake   *flake
	version int
}

func newSlowFleet(b *testing.B, systems int) *slowFleet {
	b.Helper()
	f := newFlake(b, b.TempDir(), systems)
	setupNodes := map[string]any{}
	for i, conf := range f.confs {
		setupNodes[fmt.Sprintf("app%d", i)] = map[string]any{"nixos_conf": conf, "host": fmt.Sprintf("127.0.0.%d", i+1), "ssh_opts": []string{"Port=1"}}
	}
	return &slowFleet{comparison: newComparison(b, setupNodes, map[string]tfhosts.Node{}), flake: f}
}

// change gives the first n nodes new systems. Their evaluations share nothing and use a core for some seconds. Their builds
// wait for 3 seconds, as for a download or a remote builder. The other systems stay quick.
func (s *slowFleet) change(n int) {
	s.version++
	s.flake.write("1")
	file := filepath.Join(s.flake.dir, "flake.nix")
	text, err := os.ReadFile(file)
	if err != nil {
		s.b.Fatal(err)
	}
	slow := fmt.Sprintf(`nonce = if i >= %d then "" else "%s-%d-${toString (let
          range = builtins.genList (x: x) 6000;
        in builtins.foldl' (sum: a: builtins.foldl' (sum: b: sum + a + b) sum range) i range)}";
        args = [ "-c" "[ -z \"$nonce\" ] || sleep 3; `, n, s.dir, s.version)
	write(s.b, file, []byte(strings.Replace(string(text), `args = [ "-c" "`, slow, 1)))
}

func (s *slowFleet) nix(args ...string) *exec.Cmd {
	cmd := exec.Command("nix", append(args, "--no-eval-cache")...)
	cmd.Env = append(os.Environ(), fleettest.NixEnv()...)
	return cmd
}

func (s *slowFleet) toplevel(i int) string { return s.flake.confs[i] + ".config.system.build.toplevel" }

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// BenchmarkPlanOneOfTwenty compares "plan --on" one of 20 changed systems with the sum of a "nix eval" of that system and a
// plan of 20 unchanged systems. It fails if the first evaluates another system, or the last evaluates any.
func BenchmarkPlanOneOfTwenty(b *testing.B) {
	s := newSlowFleet(b, 20)
	cached := func() int {
		files, err := os.ReadDir(filepath.Join(s.dir, "cache", "identities"))
		if err != nil {
			b.Fatal(err)
		}
		return len(files)
	}
	real, err := exec.LookPath("nix")
	if err != nil {
		b.Fatal(err)
	}
	tools := b.TempDir()
	if err := os.WriteFile(filepath.Join(tools, "nix"), []byte("#!/bin/sh\ncase $* in *' eval '*) exit 1 ;; esac\nexec "+real+` "$@"`), 0o755); err != nil {
		b.Fatal(err)
	}
	withoutEval := s.ours("plan", "-detailed-exitcode")
	withoutEval.Env = append(withoutEval.Env, "PATH="+tools+":"+os.Getenv("PATH"))
	s.timed(withoutEval)
	var unchanged, one, eval, ratios []float64
	for range 5 {
		unchanged = append(unchanged, s.timed(s.ours("plan")).Seconds())
	}
	for range 5 * b.N {
		s.change(20)
		before := cached()
		x := s.timed(s.ours("plan", "--on", "app7")).Seconds()
		if n := cached() - before; n != 1 {
			b.Fatalf("%d systems were evaluated", n)
		}
		y := s.timed(s.nix("eval", s.toplevel(7)+".drvPath")).Seconds()
		one, eval, ratios = append(one, x), append(eval, y), append(ratios, x/(y+median(unchanged)))
	}
	b.ReportMetric(median(ratios), "ratio")
	b.ReportMetric(median(one), "plan-on-s")
	b.ReportMetric(median(eval), "nix-eval-s")
	b.ReportMetric(median(unchanged), "unchanged-s")
}

// BenchmarkEvaluateAndBuild compares an apply of six changed systems with a plan that evaluates all of them, followed by an
// apply that builds them. The time of an unchanged plan is subtracted from the latter, which plans twice. It also reports
// one "nix build" of all six.
func BenchmarkEvaluateAndBuild(b *testing.B) {
	const systems = 6
	s := newSlowFleet(b, systems)
	build := []string{"build", "--no-link", "--max-jobs", "2"}
	for i := range systems {
		build = append(build, s.toplevel(i))
	}
	var together, inTurn, plain, ratios []float64
	for range 3 * b.N {
		s.change(systems)
		x := s.timed(s.ours("apply", "-refresh=false", "--max-jobs", "2")).Seconds()
		s.change(systems)
		y := (s.timed(s.ours("plan"), s.ours("apply", "-refresh=false", "--max-jobs", "2")) - s.timed(s.ours("plan"))).Seconds()
		s.change(systems)
		together, inTurn, plain, ratios = append(together, x), append(inTurn, y), append(plain, s.timed(s.nix(build...)).Seconds()), append(ratios, x/y)
	}
	b.ReportMetric(median(ratios), "ratio")
	b.ReportMetric(median(together), "together-s")
	b.ReportMetric(median(inTurn), "in-turn-s")
	b.ReportMetric(median(plain), "nix-build-s")
}
