package systems

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// store is a Nix whose system NAME has the derivation NAME.drv, and one package of the same version.
type store struct {
	Nix
	has     []string
	roots   map[string]time.Time
	failure error
	// late is a derivation that is not written yet.
	late string
}

func path(name string) string { return "/nix/store/" + strings.Repeat("0", 32) + "-system-" + name }

func node(name string) nodes.Node { return nodes.Node{ConfigIdentity: path(name) + ".drv"} }

func (s *store) Build(ctx context.Context, identities []string) (map[string]nix.BuildResult, error) {
	built := map[string]nix.BuildResult{}
	for _, id := range identities {
		switch out := strings.TrimSuffix(id, ".drv"); out {
		case path("endless"):
			<-ctx.Done()
			return nil, context.Cause(ctx)
		case path("broken"), strings.TrimSuffix(s.late, ".drv"):
			built[id] = nix.BuildResult{Err: errors.New("builder failed")}
		default:
			built[id] = nix.BuildResult{Out: out}
			s.has = append(s.has, out)
		}
	}
	return built, nil
}

func (s *store) Outputs(_ context.Context, identities []string) (map[string]string, error) {
	outputs := map[string]string{}
	for _, id := range identities {
		outputs[id] = strings.TrimSuffix(id, ".drv")
	}
	delete(outputs, s.late)
	return outputs, nil
}

func (s *store) Closures(context.Context, []string) (map[string][]nix.Path, error) {
	if s.failure != nil {
		return nil, s.failure
	}
	closures := map[string][]nix.Path{}
	for _, system := range s.has {
		closures[system] = []nix.Path{{Path: system}}
	}
	return closures, nil
}

func (s *store) RootsBefore(t time.Time) ([]string, error) {
	return slices.DeleteFunc(tfhosts.SortedNames(s.roots), func(p string) bool { return !s.roots[p].Before(t) }), nil
}

func (s *store) Release(paths ...string) error {
	for _, p := range paths {
		delete(s.roots, p)
	}
	return nil
}

func TestNoNodesToEvaluate(t *testing.T) {
	s := New(&store{}, func(e tfhosts.Event) { t.Errorf("event %+v", e) })
	if _, err := s.Evaluate(t.Context(), nil, nil); err != nil {
		t.Error(err)
	}
}

func TestBuildHasATimeLimit(t *testing.T) {
	for seconds, want := range map[int]string{0: "2h0m0s", 1: "1s"} {
		synctest.Test(t, func(t *testing.T) {
			err := New(&store{}, nil).Build(t.Context(), nodes.Set{"a": node("endless")}, seconds)
			if tfhosts.ExitCodeOf(err) != tfhosts.ExitFailed || !strings.Contains(err.Error(), want) {
				t.Errorf("Build = %v, want an error with the limit %s", err, want)
			}
		})
	}
}

func TestLateDerivationIsNotBuiltEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late := node("late")
		local := &store{late: late.ConfigIdentity}
		s := New(local, nil)
		defer s.StopEarlyBuilds()
		add := s.BeginEarlyBuilds(t.Context(), local)
		add(late.ConfigIdentity, nil)
		add(node("1").ConfigIdentity, nil)
		add(path("2"), nil)
		synctest.Wait()
		if want := []string{path("1"), path("2")}; !slices.Equal(local.has, want) {
			t.Errorf("built early: %q, want %q", local.has, want)
		}
		local.late = ""
		err := s.Build(t.Context(), nodes.Set{"a": late}, 0)
		if got := s.Built(late.ConfigIdentity); err != nil || got.Out != path("late") {
			t.Errorf("after the evaluation: %+v, %v", got, err)
		}
	})
}

func TestDiffs(t *testing.T) {
	onHost := node("5")
	onHost.Settings.BuildOn = "target"
	rows := map[string]struct {
		node nodes.Node
		old  Old
		want string // the old version, or why there is no diff
	}{
		"in the local store":     {node("3"), Old{Running: path("1")}, "1"},
		"switched by hand":       {node("3"), Old{Running: path("1"), Identity: path("2.drv")}, "1"},
		"from the host":          {node("3"), Old{Running: path("2")}, "2"},
		"only from another host": {node("3"), Old{Running: path("2")}, MissingOld},
		"dead host":              {node("3"), Old{Identity: path("1.drv")}, "1"},
		"dead and new":           {node("3"), Old{}, UnknownOld},
		"not built":              {node("4"), Old{Running: path("1")}, NotBuilt},
		"broken":                 {node("broken"), Old{Running: path("1")}, FailsToBuild},
		"built on the host":      {onHost, Old{Running: path("1")}, HostBuilds},
	}
	local := &store{has: []string{path("1")}}
	warnings := 0
	s := New(local, func(tfhosts.Event) { warnings++ })
	if err := s.Build(t.Context(), nodes.Set{"a": node("3"), "b": node("broken"), "c": onHost}, 0); err != nil {
		t.Fatal(err)
	}
	set := nodes.Set{}
	old := map[string]Old{}
	for name, row := range rows {
		set[name] = row.node
		old[name] = row.old
	}
	fromHosts := func(_ context.Context, asked nodes.Set) map[string][]nix.Path {
		if len(asked) != 2 {
			t.Errorf("asked %q, want only the hosts whose systems this machine lacks", tfhosts.SortedNames(asked))
		}
		return map[string][]nix.Path{"from the host": {{Path: path("2")}}}
	}
	for name, d := range s.Diffs(t.Context(), set, old, fromHosts) {
		got := d.Unavailable
		for _, c := range d.Changed {
			got += strings.Join(c.Old, ",")
		}
		if got != rows[name].want {
			t.Errorf("%s: %q, want %q", name, got, rows[name].want)
		}
	}

	local.failure = errors.New("nix fails")
	if d := s.Diffs(t.Context(), set, old, fromHosts)["dead host"]; d.Unavailable != MissingNew || warnings != 1 {
		t.Errorf("if Nix fails: %+v, with %d warnings", d, warnings)
	}
}

func TestRootsLastWhileANodeNeedsThem(t *testing.T) {
	began := time.Now()
	for name, row := range map[string]struct {
		other nodes.Node
		want  string
	}{
		"all nodes":   {node("pending"), "concurrent failed failed.drv pending pending.drv"},
		"a selection": {nodes.Node{}, "concurrent failed failed.drv pending pending.drv superseded"},
	} {
		local := &store{roots: map[string]time.Time{path("ancient"): began.Add(-2 * rootLifetime), path("concurrent"): began.Add(time.Second)}}
		for name := range strings.FieldsSeq("deployed deployed.drv failed failed.drv pending pending.drv superseded") {
			local.roots[path(name)] = began.Add(-time.Hour)
		}
		s := New(local, nil)
		set := nodes.Set{"a": node("deployed"), "b": node("failed")}
		if err := s.Build(t.Context(), set, 0); err != nil {
			t.Fatal(err)
		}
		set["c"] = row.other
		s.ReleaseRoots(t.Context(), set, map[string]tfhosts.Verdict{"a": {Status: tfhosts.Deployed}, "b": {Status: tfhosts.Degraded}}, began)
		if got := strings.ReplaceAll(strings.Join(tfhosts.SortedNames(local.roots), " "), path(""), ""); got != row.want {
			t.Errorf("%s: the roots are %q, want %q", name, got, row.want)
		}
	}
}

func TestBuildFailureHasEachCauseOnce(t *testing.T) {
	t.Parallel()
	s := &Systems{built: map[string]nix.BuildResult{
		"web1": {Err: errors.New("web1 has no compiler")},
		"web2": {Err: errors.New("web2 has no compiler")},
		"db":   {Err: errors.New("the disk is full")},
		"mail": {},
	}}
	set := nodes.Set{}
	for name := range s.built {
		var n nodes.Node
		n.ConfigIdentity = name
		set[name] = n
	}
	const want = "3 of 4 systems do not build: db, web1, web2\nweb1, web2: web1 has no compiler"
	if got := fmt.Sprint(s.BuildFailure(set, []string{"db"})); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
