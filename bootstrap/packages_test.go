package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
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

// lists returns the systems whose package lists are kept.
func (r *diffRig) lists() []string {
	r.tb.Helper()
	entries, err := os.ReadDir(filepath.Join(r.workDir(), "packages"))
	if err != nil && !os.IsNotExist(err) {
		r.tb.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		names = append(names, strings.TrimLeft(strings.TrimSuffix(e.Name(), ".json"), "0"))
	}
	return names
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

func TestSlowPackageListsOutliveTheStore(t *testing.T) {
	t.Parallel()
	r := newDiffRig(t)
	short := func(v string) string { return tfhosts.ShortPath(systemOf(v)) }
	wantDiffs(t, r.want(0, "plan"), "unknown -> "+short("1")+": "+notBuilt)
	wantDiffs(t, r.want(0, "apply"), "unknown -> "+short("1")+": "+unknownOld)
	wantDiffs(t, r.want(0, "plan"))

	r.version("2")
	clear(r.store) // a garbage collection
	wantDiffs(t, r.want(0, "plan"), short("1")+" -> "+short("2")+": "+notBuilt)
	if r.store[systemOf("2")] {
		t.Error("a plan built")
	}
	r.buildPlan = true
	want := short("1") + " -> " + short("2") + ": nixos-system 1>2 pkg 1>2 "
	wantDiffs(t, r.want(2, "plan", "-detailed-exitcode"), want)
	wantDiffs(t, r.want(0, "plan", "-json"), want)
	wantDiffs(t, r.want(0, "plan", "-json-into=changes"), want)
	if got := r.lists(); !slices.Equal(got, []string{"1"}) {
		t.Errorf("lists after plans = %q, want that of the deploy alone", got)
	}
	asked := false
	r.ask = func(string) (bool, error) {
		asked = true
		if len(diffs(outcome{eventsOfTheRun: r.events})) != 1 {
			t.Error("asked before the diff was shown")
		}
		return true, nil
	}
	wantDiffs(t, r.want(0, "apply"), want)
	if !asked {
		t.Error("not asked")
	}
	r.ask = nil
	if got := r.lists(); !slices.Equal(got, []string{"1", "2"}) && !slices.Equal(got, []string{"2"}) {
		t.Errorf("lists after a deploy = %q, want the new system's", got)
	}

	// If a node cannot be reached, the system that an earlier verdict saw is still known.
	r.version("3")
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Unreachable}
	}
	clear(r.store)
	r.want(tfhosts.ExitNodesFailed, "apply")
	if got := r.lists(); !slices.Equal(got, []string{"2", "3"}) {
		t.Errorf("lists after a deploy that failed = %q, want those of the running and the wanted system", got)
	}
	clear(r.store)
	wantDiffs(t, r.want(0, "plan"), short("2")+" -> "+short("3")+" (tainted): nixos-system 2>3 pkg 2>3 ")
	// If the connection was lost during an activation, nobody knows what the host runs.
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Timeout, OldPath: systemOf("2")}
	}
	r.want(tfhosts.ExitNodesFailed, "apply")
	wantDiffs(t, r.want(0, "plan"), "unknown -> "+short("3")+" (tainted): "+unknownOld)
	r.deploy = deploy
	r.want(0, "apply")
	wantDiffs(t, r.want(0, "plan", "-replace=prod.app0"), short("3")+" -> "+short("3")+" (requested): ")

	delete(r.setup.Nodes, "prod.app0")
	leaves := func(out outcome) bool {
		return slices.ContainsFunc(out.eventsOfTheRun, func(e tfhosts.Event) bool {
			return e.Node == "prod.app0" && e.Message == "will be removed from the state; the host keeps running"
		})
	}
	if out := r.want(0, "plan"); !leaves(out) {
		t.Error("a plan does not name the node that leaves")
	}
	if out := r.want(0, "apply"); !leaves(out) {
		t.Error("an apply does not name the node that leaves")
	}
	if got := r.lists(); len(got) != 0 {
		t.Errorf("lists without nodes = %q, want none", got)
	}
}

func TestSlowErrorsOfTheDiffDoNotStopARun(t *testing.T) {
	t.Parallel()
	r := newDiffRig(t)
	dir := r.workDir()
	r.want(0, "apply")
	warnings := func(out outcome) (all []string) {
		for _, e := range out.eventsOfTheRun {
			if e.Kind == tfhosts.EventWarning {
				all = append(all, e.Message)
			}
		}
		return all
	}
	for name, row := range map[string]struct {
		spoil func()
		warn  string
		diff  string
	}{
		"a broken list": {
			spoil: func() { spoilList(t, dir, systemOf("1"), "{") },
			warn:  "reading the package list", diff: missingOld,
		},
		"nix fails": {
			spoil: func() {
				r.closures = func([]string) (map[string][]nix.Path, error) { return nil, errors.New("nix fails") }
			},
			warn: "nix fails", diff: missingNew,
		},
		"no nix": {
			spoil: func() {
				r.closures = func([]string) (map[string][]nix.Path, error) { return nil, nix.ErrNotInstalled }
			},
			diff: missingNew,
		},
		"the list is not kept": {
			spoil: func() {
				r.fault = func(op string) error {
					if op == "packages.sync" {
						return errors.New("disk full")
					}
					return nil
				}
			},
			warn: "disk full",
		},
	} {
		t.Run(name, func(t *testing.T) {
			closures := r.closures
			defer func() { r.closures, r.fault = closures, nil }()
			r.version("1")
			r.want(0, "apply", "-replace=prod.app0")
			clear(r.store)
			r.version("2")
			row.spoil()
			out := r.want(0, "apply")
			if got := strings.Join(warnings(out), "; "); !strings.Contains(got, row.warn) || row.warn == "" && got != "" {
				t.Errorf("warnings = %q, want %q", got, row.warn)
			}
			if got := diffs(out); len(got) != 1 || !strings.Contains(got[0], row.diff) {
				t.Errorf("diffs = %q, want %q", got, row.diff)
			}
			if len(out.deployed) != 1 {
				t.Errorf("deployed %q", out.deployed)
			}
		})
	}
}

func spoilList(t *testing.T, dir, system, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, "packages", listName(system)), []byte(text), 0o600); err != nil {
		t.Fatal(err)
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
	wantDiffs(t, out, "unknown -> "+tfhosts.ShortPath(systemOf("1"))+": "+failsToBuild)
	if out.err == nil || !strings.Contains(out.err.Error(), "prod.app0: the log of the build") {
		t.Errorf("error = %v, want the build's", out.err)
	}
	r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.Runner.BuildOn = "target" })
	out = r.want(0, "plan")
	wantDiffs(t, out, "unknown -> "+tfhosts.ShortPath(systemOf("1"))+": "+hostBuilds)
	if !strings.Contains(out.stdout, hostBuilds) {
		t.Errorf("the plan does not say why it lists no packages:\n%s", out.stdout)
	}
}

// reportingHosts claim to run the same system, each with packages of its own.
type reportingHosts struct{ Hosts }

func (reportingHosts) Running(_ context.Context, req runner.Request) (string, []nix.Path, error) {
	return systemOf("1"), []nix.Path{{Path: storePath("9", "pkg-0."+req.Name)}}, nil
}

func TestHostReportsOnlyItsOwnPackages(t *testing.T) {
	t.Parallel()
	r := newDiffRig(t)
	r.version("2")
	other := r.setup.Nodes["prod.app0"]
	other.Host = "other.example"
	r.setup.Nodes["prod.app1"] = other
	r.buildPlan = true
	r.configure = func(c *Config) { c.Hosts = reportingHosts{c.Hosts} }
	got := diffs(r.want(0, "plan"))
	if len(got) != 2 || !strings.Contains(got[0], "pkg 0.prod.app0>2") || !strings.Contains(got[1], "pkg 0.prod.app1>2") {
		t.Errorf("diffs = %q, want the packages that each host has reported", got)
	}
}
