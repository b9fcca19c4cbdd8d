package nix

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// These tests imitate what Determinate Nix 3.22, Lix 2.95 and Nix 2.35 were seen to do.

// scripted returns a client whose nix is a shell script.
func scripted(t *testing.T, script string) *Client {
	t.Helper()
	bin := t.TempDir()
	writeFile(t, bin, "script", "#!/bin/sh\n"+script)
	shell(t, bin, "install script nix") // a file that this process has written can be busy in a parallel fork
	return New(Config{BinDir: bin})
}

// Like a lazy tree, the source of this test has a path that does not follow from its content.
func TestLazySourcesAreCopied(t *testing.T) {
	t.Parallel()
	c, dir := client(t), t.TempDir()
	out, err := exec.Command("nix-build", slices.Concat(c.cfg.Options, []string{"--no-out-link", "-E", `derivation { name = "source";
		system = builtins.currentSystem; builder = "/bin/sh"; args = [ "-c" "/bin/mkdir $out; echo >$out/key" ]; }`})...).Output()
	if err != nil {
		t.Fatal(err)
	}
	lazy := strings.TrimSpace(string(out))
	others := DefaultStore + "/" + strings.Repeat("0", 32) + "-source"
	writeFile(t, dir, "flake.nix", `{ outputs = _: let file = "`+lazy+`/key"; in { colmenaHive = {
		metaConfig.machinesFile = file;
		nodes.a.config = `+evaluatedNix+`.config // {
			deployment.keys.k = { keyFile = file; text = file + " `+others+`"; };
			disko.devices.disk.a = { device = "/dev/a"; content = { type = "luks"; name = "a"; passwordFile = file; }; };
		}; }; }; }`)
	const conf = ".#colmenaHive.nodes.a"
	impure := with(c, "--impure")
	described, failed := impure.Describe(t.Context(), dir, ".#colmenaHive", []string{WholeSet, "a"}, false)
	key, keyErr := impure.KeyText(t.Context(), dir, conf, "k")
	installation, err := impure.Installation(t.Context(), dir, conf, InstallOptions{})
	if err := errors.Join(failed[WholeSet], failed["a"], keyErr, err); err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{string(described[WholeSet]), string(described["a"]), string(key), fmt.Sprint(installation)} {
		if source := storeRoot.FindString(text); source == lazy || isMissing(source+"/key") {
			t.Errorf("no copy of %s in %s", lazy, text)
		}
	}
	if !strings.HasSuffix(string(key), others) {
		t.Errorf("a path that does not exist has changed: %s", key)
	}
	if key, err := c.KeyText(t.Context(), dir, conf, "k"); err != nil || !strings.HasPrefix(string(key), lazy) {
		t.Errorf("a path that a pure evaluation cannot read: %s, %v", key, err)
	}
}

func TestRemoteFlakeIsFetchedForItsConfig(t *testing.T) {
	t.Parallel()
	client(t)
	dir := t.TempDir()
	shell(t, dir, `mkdir f; echo '{ outputs = _: { }; }' >f/flake.nix; tar czf f.tar.gz f`)
	c := scripted(t, `nix "$@" | sed 's/"path":/"other":/'`)
	f := c.loadFlake(t.Context(), dir, "file://"+dir+"/f.tar.gz")
	if _, err := os.Stat(filepath.Join(f.directory(), "flake.nix")); err != nil {
		t.Error(err, f.err)
	}
}

func TestOneMistakeIsOneError(t *testing.T) {
	t.Parallel()
	failures := map[string]error{}
	for i, noise := range []string{
		"",
		"waiting for another Nix process to finish fetching input 'x'...",
		"error (ignored): SQLite database '/a.sqlite' is busy",
	} {
		c := scripted(t, fmt.Sprintf(`printf '%%s\n' "%s" "error: wrong type in /nix/store/%032d-source/c.nix" >&2; exit 1`, noise, i))
		_, failures[strconv.Itoa(i)] = c.run(t.Context(), "nix", "eval")
	}
	if err := JoinFailures(failures, strconv.Quote); strings.Count(err.Error(), "wrong type") != 1 {
		t.Error(err)
	}
}

func TestPlainWarningsNameTheirNodesAndAreCached(t *testing.T) {
	n := newCounted(t)
	dir := t.TempDir()
	confs := append(flakeOf(t, dir+"/one", "", "a"), flakeOf(t, dir+"/two", "", "a")...)
	writeFile(t, n.dir, "before", `printf 'warning: x in /nix/store/%032d-source is deprecated\n' $$ >&2`)
	for _, want := range []int{2, 0} {
		var nodes []string
		n.cfg.Events = func(e tfhosts.Event) {
			if strings.Contains(e.Message, "is deprecated") {
				nodes = append(nodes, e.Node)
			}
		}
		if _, evaluations := n.run(dir, confs...); len(evaluations) != want || !slices.Equal(nodes, []string{"node0"}) {
			t.Errorf("%d evaluations, want %d; warnings for %q, want one", len(evaluations), want, nodes)
		}
	}
}

func TestOutputItselfIsAskedFor(t *testing.T) {
	t.Parallel()
	for version, want := range map[string]string{
		"(Nix) 2.18.1":                    ".#deploy",
		"(Lix, like Nix) 2.95.3":          ".#.deploy",
		"(Determinate Nix 3.22.2) 2.35.2": ".#.deploy",
	} {
		if got := scripted(t, "echo 'nix "+version+"'").installable(t.Context(), ".#deploy"); got != want {
			t.Errorf("%s: %q, want %q", version, got, want)
		}
	}
}

func TestHintsForLix(t *testing.T) {
	t.Parallel()
	if HintOfMachine(errors.New("could not connect to any lix socket")) == nil {
		t.Error("no hint for a stopped daemon")
	}
	dir := t.TempDir()
	shell(t, dir, "git init -q; mkdir sub; touch flake.nix sub/flake.nix")
	for _, file := range []string{"/flake.nix", "sub/flake.nix"} {
		failure := &commandError{stderr: "error: source tree referenced by 'x' does not contain a '" + file + "' file", err: os.ErrNotExist}
		exits := tfhosts.ExitErrors(New(Config{}).explainUntracked(t.Context(), dir, ".", failure))
		if len(exits) == 0 || !strings.HasSuffix(exits[0].Hint.String(), "add -N "+strings.TrimPrefix(file, "/")) {
			t.Errorf("%s: %v; want the hint to add it", file, exits)
		}
	}
}
