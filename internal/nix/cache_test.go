package nix

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// counted runs the tools of Nix through scripts that record each call.
type counted struct {
	t   *testing.T
	cfg Config
	dir string // a file "before" in it is a shell script that runs before each evaluation
}

func newCounted(t *testing.T) *counted {
	t.Helper()
	n := &counted{t: t, cfg: client(t).cfg, dir: t.TempDir()}
	n.cfg.BinDir, n.cfg.CacheDir = filepath.Join(n.dir, "bin"), filepath.Join(n.dir, "cache")
	if err := os.Mkdir(n.cfg.BinDir, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, tool := range []string{"nix", "nix-store", "nix-instantiate"} {
		real, err := exec.LookPath(tool)
		if err != nil {
			t.Fatal(err)
		}
		script := fmt.Sprintf(`#!/bin/sh
call=$(printf '%%s ' %s "$@" | tr '\n' ' ')
printf '%%s\n' "$call" >>%s/calls
case $call in *" eval "*|*" --argstr path "*) [ ! -e %[2]s/before ] || . %[2]s/before ;; esac
exec %[3]s "$@"
`, tool, n.dir, real)
		if err := os.WriteFile(filepath.Join(n.cfg.BinDir, tool), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

// run is one run of the program. It returns the identities, and the calls that evaluated them.
func (n *counted) run(dir string, confs ...string) (ids []string, evaluations []string) {
	n.t.Helper()
	ids, errs, evaluations := n.runAll(dir, confs...)
	for i, err := range errs {
		if err != nil {
			n.t.Fatalf("%s: %v", confs[i], err)
		}
	}
	return ids, evaluations
}

func (n *counted) runAll(dir string, confs ...string) (ids []string, errs []error, evaluations []string) {
	n.t.Helper()
	_ = os.Remove(filepath.Join(n.dir, "calls"))
	systems := make([]System, len(confs))
	for i, conf := range confs {
		systems[i] = System{Node: fmt.Sprintf("node%d", i), Conf: conf}
	}
	ids, errs = New(n.cfg).Identities(n.t.Context(), dir, systems)
	return ids, errs, n.calls(" eval ", " --argstr path ")
}

// calls returns the recorded calls that contain one of the texts.
func (n *counted) calls(texts ...string) (found []string) {
	all, err := os.ReadFile(filepath.Join(n.dir, "calls"))
	if err != nil && !os.IsNotExist(err) {
		n.t.Fatal(err)
	}
	for call := range strings.Lines(string(all)) {
		if slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(call, text) }) {
			found = append(found, call)
		}
	}
	return found
}

// flakeOf writes a flake with systems, and returns what nixos_conf has to be for each.
func flakeOf(t *testing.T, dir, text string, names ...string) (confs []string) {
	t.Helper()
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	// The tests replace builtins.currentSystem, which a flake does not have.
	writeFile(t, dir, "system.nix", strings.ReplaceAll(systemNix, "builtins.currentSystem", `"x86_64-linux"`))
	systems := ""
	for _, name := range names {
		systems += fmt.Sprintf("%q.config.system.build.toplevel = import ./system.nix { name = %q; };\n", name, filepath.Base(dir)+"-"+name)
		confs = append(confs, fmt.Sprintf("path:%s#nixosConfigurations.%q", dir, name))
	}
	writeFile(t, dir, "flake.nix", "{ outputs = { self, ... }: rec { nixosConfigurations = {\n"+systems+text+"}; colmenaHive.nodes = nixosConfigurations; }; }")
	return confs
}

func TestUnchangedFlakesAreNotEvaluatedAgain(t *testing.T) {
	n := newCounted(t)
	var names []string
	for i := range 10 {
		names = append(names, fmt.Sprintf("a%d.b", i))
	}
	dir := t.TempDir()
	one, two := flakeOf(t, dir+"/one", "", names...), flakeOf(t, dir+"/two", "", names...)
	all := append(slices.Clone(one), two...)
	first, _ := n.run(dir, all...)
	again := func(what string, want int) []string {
		t.Helper()
		ids, evaluations := n.run(dir, all...)
		if len(evaluations) < min(want, 1) || want == 0 && len(evaluations) > 0 {
			t.Errorf("%s: evaluates %q", what, evaluations)
		}
		if got := len(n.calls(" flake metadata ")); want == 0 && got != 2 {
			t.Errorf("%s: asks for the metadata of two flakes %d times", what, got)
		}
		return ids
	}
	if ids := again("unchanged", 0); !slices.Equal(ids, first) {
		t.Errorf("cached identities %q, want %q", ids, first)
	}

	flakeOf(t, dir+"/two", "# changed\n", names...)
	again("one flake has changed", 1)
	for _, call := range n.calls(" eval ") {
		if strings.Contains(call, dir+"/one") {
			t.Errorf("the other flake is evaluated too: %s", call)
		}
	}
	again("unchanged since", 0)

	plain := n.cfg
	n.cfg.Options = append(slices.Clone(plain.Options), "-j7", "-L", "--show-trace", "--keep-going")
	again("other flags for builds", 0)

	// The next three change what the result depends on, or lose it.
	n.cfg.Options = append(slices.Clone(plain.Options), "--option", "allow-import-from-derivation", "false")
	again("other settings", 1)
	n.cfg = plain
	files, err := filepath.Glob(filepath.Join(n.cfg.CacheDir, "*"))
	if err != nil || len(files) < len(all) {
		t.Fatalf("cached files %q, %v", files, err)
	}
	for i, file := range files {
		writeFile(t, "", file, []string{"", `{"identity":`, `{"identity":"/etc/passwd"}`, "[]"}[i%4])
	}
	if ids := again("damaged files", 1); !slices.Equal(ids, first) {
		t.Errorf("after damaged files: %q, want %q", ids, first)
	}
	again("repaired files", 0)
	collect(t, New(n.cfg), first[3])
	if ids := again("after garbage collection", 1); !slices.Equal(ids, first) {
		t.Errorf("after garbage collection: %q, want %q", ids, first)
	}
	if got := n.calls(" eval "); len(got) != 1 || !strings.Contains(got[0], "a3.b") || strings.Contains(got[0], "a4.b") {
		t.Errorf("after one derivation was collected: %q", got)
	}
	wantRoots(t, New(n.cfg), first[3], 1)
}

// collect removes a derivation, as the garbage collector does when it has no root.
func collect(t *testing.T, c *Client, drv string) {
	t.Helper()
	if err := c.Release(drv); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("nix-store", "--delete", drv).CombinedOutput(); err != nil {
		t.Fatalf("deleting %s: %v\n%s", drv, err, out)
	}
}

func TestASystemThatFailsDoesNotStopTheOthers(t *testing.T) {
	n := newCounted(t)
	dir := t.TempDir()
	confs := flakeOf(t, dir, `
		throws.config.system.build.toplevel = throw "Failed assertions: no disk";
		aborts.config.system.build.toplevel = abort "ABORTED";
		empty = { };
	`, "a", "b", "c")
	set := "path:" + dir + "#nixosConfigurations."
	confs = []string{confs[0], set + "throws", set + "aborts", confs[1], set + "empty", set + "missing", confs[2]}
	wants := []string{"", "no disk", "ABORTED", "", "no config.system.build.toplevel", "nixosConfigurations.missing", ""}
	confs, wants = append(confs, "path:"+dir+"#colmenaHive.nodes.a"), append(wants, "")
	for _, what := range []string{"first run", "second run"} {
		ids, errs, evaluations := n.runAll(dir, confs...)
		for i, want := range wants {
			if ok := want == "" && errs[i] == nil && IsDerivation(ids[i]) || want != "" && errs[i] != nil && strings.Contains(errs[i].Error(), want); !ok {
				t.Errorf("%s: %s = %q, %v; want %q", what, confs[i], ids[i], errs[i], want)
			}
		}
		for _, call := range evaluations {
			if what == "second run" && (strings.Contains(call, `"a"`) || strings.Contains(call, `"c"`)) {
				t.Errorf("the second run evaluates a system that did not fail: %s", call)
			}
		}
	}
}

// One process evaluates several systems, unless it runs out of memory.
func TestSystemsShareAProcess(t *testing.T) {
	n := newCounted(t)
	dir := t.TempDir()
	confs := flakeOf(t, dir, "", "a", "b", "c")
	for _, killed := range []bool{false, true} {
		want := 1
		if killed { // the system does that if the memory is used up
			writeFile(t, n.dir, "before", `case $call in *') (identity'*) kill -9 $$ ;; esac`)
			want += len(confs)
		}
		_ = os.Remove(filepath.Join(n.dir, "calls"))
		r := &identification{Client: New(n.cfg), dir: dir}
		for _, conf := range confs {
			attr, err := parseFlakeAttr(conf)
			if err != nil {
				t.Fatal(err)
			}
			r.all = append(r.all, &evaluation{attr: attr})
		}
		r.evaluateTogether(t.Context(), r.all)
		for i, e := range r.all {
			if e.err != nil || !IsDerivation(e.identity) {
				t.Errorf("killed %v: %s = %q, %v", killed, confs[i], e.identity, e.err)
			}
		}
		if got := n.calls(" eval "); len(got) != want {
			t.Errorf("killed %v: %d processes, want %d", killed, len(got), want)
		}
	}
}

// Somebody saves a file during the evaluation, and undoes the change afterwards.
func TestSourceThatChangesDuringTheEvaluationIsNotCached(t *testing.T) {
	n := newCounted(t)
	dir := t.TempDir()
	confs := flakeOf(t, dir, "", "a")
	file := filepath.Join(dir, "flake.nix")
	before, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, n.dir, "before", "sed -i -e s/-a/-saved/ "+file)
	if ids, _ := n.run(dir, confs...); !strings.HasSuffix(ids[0], "-saved.drv") {
		t.Fatalf("the evaluation does not see the change: %q", ids)
	}
	writeFile(t, "", file, string(before))
	// The time of the last change is part of the source.
	err = errors.Join(os.Remove(filepath.Join(n.dir, "before")), os.Chtimes(file, info.ModTime(), info.ModTime()), os.Chtimes(dir, info.ModTime(), info.ModTime()))
	if err != nil {
		t.Fatal(err)
	}
	if ids, _ := n.run(dir, confs...); !strings.HasSuffix(ids[0], "-a.drv") {
		t.Errorf("after the change was undone: %q", ids)
	}
}

func TestInputsOfAFlakeCount(t *testing.T) {
	n := newCounted(t)
	dir := t.TempDir()
	confs := flakeOf(t, dir+"/top", "", "a")
	if err := os.Mkdir(dir+"/input", 0o755); err != nil {
		t.Fatal(err)
	}
	writeFile(t, dir+"/input", "flake.nix", `{ outputs = _: { name = "one"; }; }`)
	writeFile(t, dir+"/top", "flake.nix", `{ inputs.input.url = "path:`+dir+`/input"; outputs = { self, input }: {
		nixosConfigurations.a.config.system.build.toplevel = import ./system.nix { name = input.name; }; }; }`)
	n.cfg.Options = append(slices.Clone(n.cfg.Options), "--override-input", "input", "path:"+dir+"/input")
	n.run(dir, confs...)
	if _, evaluations := n.run(dir, confs...); len(evaluations) > 0 {
		t.Errorf("unchanged input: %q", evaluations)
	}
	writeFile(t, dir+"/input", "flake.nix", `{ outputs = _: { name = "two"; }; }`)
	if ids, evaluations := n.run(dir, confs...); len(evaluations) != 1 || !strings.HasSuffix(ids[0], "-two.drv") {
		t.Errorf("changed input: %q, %d evaluations", ids, len(evaluations))
	}
}

func TestImpureEvaluationsAreNotCached(t *testing.T) {
	n := newCounted(t)
	dir := t.TempDir()
	confs := flakeOf(t, dir, "", "a")
	plain := n.cfg
	for name, options := range map[string][]string{
		"option":               {"--option", "pure-eval", "false"},
		"flag":                 {"--impure"},
		"setting of the flake": {"--option", "accept-flake-config", "true"},
	} {
		if name == "setting of the flake" {
			writeFile(t, dir, "flake.nix", `{ nixConfig.pure-eval = false; outputs = _: {
				nixosConfigurations.a.config.system.build.toplevel = import ./system.nix { name = builtins.getEnv "NAME"; }; }; }`)
		} else {
			flakeOf(t, dir, "", "a")
		}
		n.cfg.Options = append(slices.Clone(plain.Options), options...)
		for _, value := range []string{"one", "two"} {
			n.cfg.Env = append(slices.Clone(plain.Env), "NAME="+value)
			if ids, evaluations := n.run(dir, confs...); len(evaluations) != 1 || name == "setting of the flake" && !strings.HasSuffix(ids[0], value+".drv") {
				t.Errorf("%s, %s: %q, %d evaluations", name, value, ids, len(evaluations))
			}
		}
	}
}

func TestFilesInTheStoreAreCached(t *testing.T) {
	n := newCounted(t)
	dir := t.TempDir()
	writeFile(t, dir, "system.nix", systemNix)
	writeFile(t, dir, "outside", "word")
	stored := func(text string) string {
		writeFile(t, dir, "node.nix", text)
		out, err := exec.Command("nix-store", "--add", dir+"/node.nix").Output()
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(out))
	}
	source, err := exec.Command("nix-store", "--add", dir+"/system.nix").Output()
	if err != nil {
		t.Fatal(err)
	}
	system := `import (/. + "` + strings.TrimSpace(string(source)) + `")`
	for what, c := range map[string]struct {
		conf          string
		first, second int
	}{
		"closed":             {stored(system + ` { name = "word" + builtins.getEnv "NAME"; }`), 1, 0},
		"reads another file": {stored(system + ` { name = builtins.readFile "` + dir + `/outside"; }`), 2, 1},
		"local file":         {"system.nix", 1, 1},
		"function in it":     {strings.TrimSpace(string(source)), 1, 0},
		"needs a variable":   {stored(system + ` { name = if builtins.getEnv "NAME" == "" then throw "x" else "word"; }`), 2, 1},
	} {
		for i, want := range []int{c.first, c.second} {
			n.cfg.Env = []string{"NAME=" + fmt.Sprint(i)}
			if ids, evaluations := n.run(dir, c.conf); len(evaluations) != want || strings.Contains(c.conf, "node.nix") && !strings.HasSuffix(ids[0], "-word.drv") {
				t.Errorf("%s, run %d: %q, %d evaluations, want %d", what, i+1, ids, len(evaluations), want)
			}
		}
	}
}

func TestProgressAndWarnings(t *testing.T) {
	n := newCounted(t)
	dir := t.TempDir()
	confs := flakeOf(t, dir, `
		warned.config.system.build.toplevel = builtins.trace "warning: x is deprecated" (import ./system.nix { name = "warned"; });
	`, "a", "b")
	warned := "path:" + dir + "#nixosConfigurations.warned"
	confs = append(confs, warned, warned)
	for run, wantSteps := range []int{2, 0} {
		steps, warnings := 0, []string{}
		n.cfg.Events = func(e tfhosts.Event) {
			switch e.Kind {
			case tfhosts.EventStep:
				steps++
				if e.Total != 3 || e.Done != int64(steps) {
					t.Errorf("progress %d of %d, want %d of 3", e.Done, e.Total, steps)
				}
			case tfhosts.EventWarning:
				warnings = append(warnings, e.Node+": "+e.Message)
			}
		}
		c := New(n.cfg)
		c.progressEvery = 0
		var systems []System
		for i, conf := range confs {
			systems = append(systems, System{Node: fmt.Sprintf("node%d", i), Conf: conf})
		}
		if _, errs := c.Identities(t.Context(), dir, systems); slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
			t.Fatal(errs)
		}
		if steps != wantSteps || len(warnings) != 1 || warnings[0] != "node2: x is deprecated (and 1 other node)" {
			t.Errorf("run %d: %d steps of progress, want %d; warnings %q, want one", run+1, steps, wantSteps, warnings)
		}
	}
}

func TestSourceThatNixCannotIdentify(t *testing.T) {
	for text, want := range map[string]bool{
		`{"path":"/nix/store/x-source","locks":{"root":"root","nodes":{"root":{}}}}`:                                  true,
		`{"fingerprint":"1","locks":{"root":"root","nodes":{"root":{},"a":{"locked":{"type":"git","rev":"1"}}}}}`:     true,
		`{"path":"/x","locks":{"root":"root","nodes":{"root":{},"a":{"locked":{"type":"path","path":"./a"}}}}}`:       true,
		`{"path":"/x","locks":{"root":"root","nodes":{"root":{},"a":{"locked":{"type":"path","path":"/home/a"}}}}}`:   false,
		`{"path":"/x","locks":{"root":"root","nodes":{"root":{},"a":{"locked":{"type":"git","url":"file:///a"}}}}}`:   false,
		`{"locked":{"type":"git","url":"file:///x","dirtyRev":"1"},"locks":{"root":"root","nodes":{"root":{}}}}`:      false, // lazy trees, with submodules
		`{"path":"/x","locks":{"root":"root","nodes":{"root":{},"a":{"locked":{"narHash":"sha256-x","path":"/a"}}}}}`: true,
		`error: no`: false,
	} {
		var m metadata
		if got := json.Unmarshal([]byte(text), &m) == nil && m.identifiesSource(); got != want {
			t.Errorf("identifiesSource(%s) = %v", text, got)
		}
	}
}

func TestTheCacheDoesNotGrowWithoutLimit(t *testing.T) {
	dir := t.TempDir()
	now := time.Now()
	for i := range 10 {
		file := filepath.Join(dir, fmt.Sprint(i))
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(file, now, now.Add(time.Duration(-i)*time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	prune(dir, 3)
	left, err := filepath.Glob(dir + "/*")
	if err != nil || !slices.Equal(left, []string{dir + "/0", dir + "/1", dir + "/2"}) {
		t.Errorf("left %q, %v; want the three that were used last", left, err)
	}
}
