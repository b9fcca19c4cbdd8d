package nix

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// shell runs commands in a directory, in which Git can commit.
func shell(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.Command("sh", "-ec", `git() { command git -c user.name=a -c user.email=a@example.org -c protocol.file.allow=always "$@"; }; `+script)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "NIX_CONFIG="+os.Getenv("NIX_CONFIG")+"\nexperimental-features = nix-command flakes")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// recorded returns a new client, and a function that returns the messages of its events of one kind.
func recorded(c *Client, flags ...string) (*Client, func(kind string) string) {
	var mu sync.Mutex
	messages := map[string]string{}
	return with(c, flags...).WithEvents(func(e tfhosts.Event) {
			mu.Lock()
			defer mu.Unlock()
			messages[e.Kind] += e.Message + "\n"
		}), func(kind string) string {
			mu.Lock()
			defer mu.Unlock()
			return messages[kind]
		}
}

func TestUnlockedInputIsRefused(t *testing.T) {
	t.Parallel()
	c := client(t)
	c.cfg.CacheDir = t.TempDir()
	top := t.TempDir()
	dir := filepath.Join(top, "fleet")
	flakeOf(t, dir, "")
	shell(t, top, `for name in one two; do mkdir $name; echo "{ outputs = _: { name = \"$name\"; }; }" >$name/flake.nix; done
		cd one; git init -q; git add -A; git commit -qm a`)
	flake := func(inputs string) {
		writeFile(t, dir, "flake.nix", `{ `+inputs+` outputs = { self, first, ... }: {
			nixosConfigurations.a.config.system.build.toplevel = import ./system.nix { inherit (first) name; }; }; }`)
	}
	want := func(what, name string, flags ...string) error {
		t.Helper()
		id, err := with(c, flags...).Identity(t.Context(), dir, ".#nixosConfigurations.a", "")
		_, alone := with(c, flags...).runIn(t.Context(), dir, with(c, flags...).argv("nix", "eval", ".#nixosConfigurations", "--apply", "_: 1"), nil)
		if refused := name == ""; errors.Is(err, ErrUnlocked) != refused || errors.Is(alone, ErrUnlocked) != refused || !refused && !strings.HasSuffix(id, name+".drv") {
			t.Fatalf("%s: %q, %v, and %v from another evaluation; want %q", what, id, err, alone, name)
		}
		return err
	}
	first := `inputs.first.url = "git+file://` + top + `/one";`
	flake(first)
	shell(t, top, "echo >>one/flake.nix")
	_ = want("an input with uncommitted changes", "")
	shell(t, top, "git -C one commit -qam b")
	err := want("no lock file", "")
	shell(t, top, tfhosts.ExitErrors(err)[0].Hint[0].Command.String())
	_ = want("after the hint", "one")
	override := []string{"--override-input", "first", "path:" + top + "/two"}
	_ = want("overridden", "two", override...)
	_ = want("no longer overridden", "one")
	flake(first + `inputs.second.url = "path:` + top + `/two";`)
	_ = want("another input is overridden", "", override...)
	flake(`inputs.first.url = "path:` + top + `/two";`)
	_ = want("another address", "")
}

func TestSlowAcceptedNixConfigAppliesToBuilds(t *testing.T) {
	c := client(t)
	c.cfg.Options = slices.Concat(c.cfg.Options, []string{"--option", "substitute", "true", "--substituters", ""})
	for _, how := range []string{"not", "flag", "saved answer", "saved refusal"} {
		top := t.TempDir()
		dir, cache := filepath.Join(top, "fleet"), "file://"+top+"/cache?trusted=1"
		flakeOf(t, dir, "")
		writeFile(t, dir, "flake.nix", `{ nixConfig.extra-substituters = [ "`+cache+`" ]; outputs = _: {
			nixosConfigurations.a.config.system.build.toplevel = derivation { name = "a"; system = "x86_64-linux"; builder = "/bin/sh"; PATH = "/bin";
				args = [ "-c" "echo >>`+top+`/builds; mkdir -p $out/bin; echo >$out/bin/switch-to-configuration" ]; }; }; }`)
		t.Setenv("XDG_DATA_HOME", top)
		var flags []string
		if how == "flag" {
			flags = []string{"--accept-flake-config"}
		} else if how != "not" {
			shell(t, top, `mkdir nix; echo '{"extra-substituters":{"`+cache+`":`+map[string]string{"saved answer": "true", "saved refusal": "false"}[how]+`}}' >nix/trusted-settings.json`)
		}
		run, events := recorded(c, flags...)
		id, err := run.Identity(t.Context(), dir, ".#nixosConfigurations.a", "")
		if err != nil {
			t.Fatal(err)
		}
		shell(t, top, `out=$(nix-store --option build-users-group "" --option sandbox false --option substitute false --realise `+id+`)
			nix copy --to '`+cache+`&compression=none' $out; nix-store --delete $out; rm builds`)
		built, err := run.Build(t.Context(), []string{id})
		if err != nil || built[id].Err != nil {
			t.Fatal(err, built[id].Err)
		}
		_, err = os.Stat(filepath.Join(top, "builds"))
		if accepted := how == "flag" || how == "saved answer"; accepted != (err != nil) {
			t.Errorf("accepted by %s: built here: %v", how, err == nil)
		}
		if warnings := events(tfhosts.EventWarning); how == "not" && !strings.Contains(warnings, "extra-substituters") || how == "flag" && warnings != "" {
			t.Errorf("accepted by %s: warnings %q", how, warnings)
		}
	}
}

func TestErrorNamesThePlaceAndTheLog(t *testing.T) {
	t.Parallel()
	c := client(t)
	c.cfg.LogDir = filepath.Join(t.TempDir(), "logs")
	dir := t.TempDir()
	flakeOf(t, dir, `a.config.system.build.toplevel = import ./first.nix [ ];`)
	writeFile(t, dir, "first.nix", `list: builtins.trace "TRACED" (builtins.head list) # dbPass = "SECRET"; DB_PASSWORD=SECRET`+"\n")
	for _, flags := range [][]string{nil, {"--show-trace"}} {
		run, events := recorded(c, flags...)
		_, err := run.Identity(t.Context(), dir, ".#nixosConfigurations.a", "")
		if err == nil || !strings.Contains(err.Error(), dir+"/first.nix:1:") || strings.Contains(err.Error(), "SECRET") || !strings.Contains(err.Error(), c.cfg.LogDir) {
			t.Fatalf("%q: %v; want the place and the log, but not the secret", flags, err)
		}
		if !strings.Contains(err.Error(), "(builtins.head list)") {
			t.Errorf("%q: %v; want the source line", flags, err)
		}
		if strings.Contains(err.Error(), "«string»") != (flags != nil) {
			t.Errorf("%q: %v; want the whole trace only with the flag", flags, err)
		}
		if got := events(tfhosts.EventNotice); got != "trace: TRACED\n" {
			t.Errorf("notices %q, want the trace", got)
		}
		info, err := os.Stat(run.log)
		if text, _ := os.ReadFile(run.log); err != nil || info.Mode().Perm() != 0o600 || !strings.Contains(string(text), "«string»") {
			t.Errorf("the log: %v, %v\n%s", info, err, text)
		}
	}

	run, events := recorded(c, "--show-trace")
	_, err := run.withoutOutput().evaluate(t.Context(), dir, run.argv("nix", "eval", "--expr", `builtins.trace "SECRET" (throw "SECRET\n\n\n")`))
	if err == nil || strings.Contains(err.Error()+events(tfhosts.EventNotice), "SECRET") || run.log != "" {
		t.Errorf("without output: %v, notices %q, log %q", err, events(tfhosts.EventNotice), run.log)
	}
}

func TestBuildShowsCountsLogsAndTheFirstError(t *testing.T) {
	t.Parallel()
	c := client(t)
	dir := t.TempDir()
	for name, test := range map[string]struct{ dependency, want string }{
		"hash":     {`args = [ "-c" "echo NONCE >$out" ]; outputHashAlgo = "sha256"; outputHash = "` + strings.Repeat("0", 64) + `";`, "got:"},
		"platform": {`system = "riscv64-linux";`, "build_on"},
		"colours":  {`args = [ "-c" "printf '\\033[31mred:\\033[0m NONCE\\n'; exit 1" ];`, "\nred: "},
	} {
		writeFile(t, dir, "system.nix", `let sh = a: derivation ({ system = builtins.currentSystem; builder = "/bin/sh"; } // a);
			in sh { name = "system"; dependency = sh { name = "`+name+`"; `+test.dependency+` }; }`)
		id, err := c.Identity(t.Context(), dir, "system.nix", "")
		if err != nil {
			t.Fatal(err)
		}
		built, err := c.Build(t.Context(), []string{id})
		if failure := built[id].Err; err != nil || failure == nil || !strings.Contains(failure.Error(), "-"+name+".drv") || !strings.Contains(failure.Error(), test.want) {
			t.Errorf("%s: %v, %v; want the dependency and %q", name, err, failure, test.want)
		}
	}
	for _, flags := range [][]string{nil, {"-L"}} {
		dir := t.TempDir()
		writeFile(t, dir, "system.nix", strings.Replace(systemNix, "mkdir", "echo LOGGED "+dir+"; mkdir", 1))
		writeFile(t, dir, "a.nix", `import ./system.nix { name = "a`+filepath.Base(dir)+`"; }`)
		run, events := recorded(c, flags...)
		id, err := run.Identity(t.Context(), dir, "a.nix", "")
		if err == nil {
			_, err = run.Build(t.Context(), []string{id})
		}
		if got := events(tfhosts.EventNotice); err != nil || !strings.Contains(got, "2 of 2") || strings.Contains(got, "> LOGGED") != (flags != nil) {
			t.Errorf("%q: %v, notices:\n%s", flags, err, got)
		}
	}
}

func TestBuilderThatRefusesIsNamed(t *testing.T) {
	t.Parallel()
	c := client(t)
	dir := t.TempDir()
	writeFile(t, dir, "system.nix", `derivation { name = "elsewhere"; system = "riscv64-linux"; builder = "/bin/sh"; }`)
	c.cfg.Env = append(slices.Clone(c.cfg.Env), "NIX_SSHOPTS=-F none -p 1")
	run, _ := recorded(c, "--builders", "ssh://nobody@127.0.0.1 riscv64-linux")
	id, err := run.Identity(t.Context(), dir, "system.nix", "")
	if err != nil {
		t.Fatal(err)
	}
	built, err := run.Build(t.Context(), []string{id})
	failure := fmt.Sprint(built[id].Err)
	if err != nil || !strings.Contains(failure, "nobody@127.0.0.1") || !strings.Contains(failure, "Connection refused") || NeedsOtherPlatform(built[id].Err) {
		t.Errorf("%v, %s", err, failure)
	}
}

func TestSourceLinesHideSecrets(t *testing.T) {
	t.Parallel()
	for _, source := range []string{`password = "hunter2";`, `DB_PASSWORD=hunter2`, `keys.token={ text = "hunter2"; };`} {
		if shown := fmt.Sprint(shownLines("syntax error\n            1| " + source)); strings.Contains(shown, "hunter2") || !strings.Contains(shown, "1| ") {
			t.Errorf("%s is shown as %s", source, shown)
		}
	}
}
