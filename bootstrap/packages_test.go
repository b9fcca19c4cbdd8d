package bootstrap

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// diffRig has one node, whose system has a version, and a store with the systems that were built.
type diffRig struct {
	*rig
	store map[string]bool
}

func newDiffRig(t *testing.T) *diffRig {
	t.Helper()
	r := &diffRig{rig: newRig(t, 1), store: map[string]bool{}}
	r.build = func(ids []string) (map[string]nix.BuildResult, error) {
		built := map[string]nix.BuildResult{}
		for _, id := range ids {
			out := strings.TrimSuffix(id, ".drv")
			r.store[out] = true
			built[id] = nix.BuildResult{Out: out}
		}
		return built, nil
	}
	r.closures = func(systems []string) (map[string][]nix.Path, error) {
		all := map[string][]nix.Path{}
		for _, s := range systems {
			if !r.store[s] {
				continue
			}
			version := s[strings.LastIndexByte(s, '-')+1:]
			all[s] = []nix.Path{{Path: s, NarSize: 1}, {Path: storePath("9"+version, "pkg-"+version), NarSize: 10}}
		}
		return all, nil
	}
	r.version("1")
	return r
}

func storePath(n, name string) string {
	return "/nix/store/" + strings.Repeat("0", 32-len(n)) + n + "-" + name
}

func systemOf(version string) string { return storePath(version, "nixos-system-"+version) }

func (r *diffRig) version(v string) {
	r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity = systemOf(v) + ".drv" })
}

// diffs returns the diffs of a run as text: why there is none, or the change of pkg.
func diffs(out outcome) []string {
	var all []string
	for _, e := range out.eventsOfTheRun {
		if e.Kind != tfhosts.EventDiff {
			continue
		}
		text := e.Message + ": " + e.Diff.Unavailable
		for _, c := range e.Diff.Changed {
			text += fmt.Sprintf("%s %s>%s ", c.Name, strings.Join(c.Old, ","), strings.Join(c.New, ","))
		}
		all = append(all, text)
	}
	return all
}

func wantDiffs(t *testing.T, out outcome, want ...string) {
	t.Helper()
	if diff := cmp.Diff(want, diffs(out)); diff != "" {
		t.Errorf("diffs (-want +got):\n%s", diff)
	}
	for _, e := range out.eventsOfTheRun {
		if e.Kind == tfhosts.EventWarning {
			t.Errorf("warning: %s", e.Message)
		}
	}
}

func TestPlanShowsWhatDoesNotBuild(t *testing.T) {
	t.Parallel()
	r := newDiffRig(t)
	r.build = func(ids []string) (map[string]nix.BuildResult, error) {
		return map[string]nix.BuildResult{ids[0]: {Err: errors.New("the log of the build")}}, nil
	}
	r.buildPlan = true
	out := r.want(tfhosts.ExitFailed, "plan", "-detailed-exitcode")
	wantDiffs(t, out, "unknown -> "+tfhosts.ShortPath(systemOf("1"))+": "+systems.FailsToBuild)
	if out.err == nil || strings.Count(out.stdout+out.err.Error(), "the log of the build") != 1 {
		t.Errorf("want the log of the build once in %v and:\n%s", out.err, out.stdout)
	}
	r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.Runner.BuildOn = "target" })
	out = r.want(0, "plan")
	if !out.warns() {
		t.Error("the plan does not warn that it has not built the system")
	}
	if !strings.Contains(out.stdout, systems.HostBuilds) {
		t.Errorf("the plan does not say why it lists no packages:\n%s", out.stdout)
	}
}
