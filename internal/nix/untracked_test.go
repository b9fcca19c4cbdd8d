package nix

import (
	"os/exec"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const evaluatedNix = `{ config.system.build.toplevel = derivation { name = "a"; system = "x86_64-linux"; builder = "/bin/sh"; }; }`

// In each case, the work tree has the right system in part/system.nix, but Nix does not see it. The test follows the hint.
func TestSlowHintsMakeNixSeeTheWorkTree(t *testing.T) {
	t.Setenv("GIT_CONFIG_PARAMETERS", "'protocol.file.allow=always'") // Nix 2.8 clones the submodule
	const (
		commit = "git -c user.name=a -c user.email=a@b commit -qm x"
		nested = "git -C part init -q; git -C part add .; (cd part; " + commit + ")"
	)
	for name, c := range map[string]struct{ prepare, says, flake string }{
		"untracked":          {prepare: "git add flake.nix", says: "does not track"},
		"ignored":            {prepare: "echo part >.gitignore; git add .", says: "ignores"},
		"submodule":          {prepare: nested + "; git submodule add -q $PWD/part part; git add .; " + commit, says: "?submodules=1#", flake: ".?submodules=1"},
		"another repository": {prepare: nested + "; git add flake.nix", says: "another Git repository", flake: "path:."},
		"overlooked": {
			prepare: "mv part/system.nix new; echo 1 >part/system.nix; git add flake.nix part; " + commit +
				"; git update-index --assume-unchanged part/system.nix; mv new part/system.nix",
			says: "overlook",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			sh := func(script string) {
				t.Helper()
				cmd := exec.Command("sh", "-ec", script)
				cmd.Dir = dir
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", script, err, out)
				}
			}
			sh("git init -q; mkdir part")
			writeFile(t, dir, "flake.nix", `{ outputs = _: { nixosConfigurations.a = import ./part/system.nix; }; }`)
			writeFile(t, dir, "part/system.nix", evaluatedNix)
			sh(c.prepare)

			var mu sync.Mutex
			var said string
			var hint tfhosts.Hint
			_, err := client(t).WithEvents(func(e tfhosts.Event) {
				mu.Lock()
				defer mu.Unlock()
				said, hint = said+e.Message, append(hint, e.Hint...)
			}).Identity(t.Context(), dir, ".#nixosConfigurations.a", "")
			for _, exit := range tfhosts.ExitErrors(err) {
				said, hint = said+exit.Error(), append(hint, exit.Hint...)
			}
			if name == "overlooked" && err == nil && said == "" { // Nix 2.26 sees this change
				return
			}
			if err == nil || !strings.Contains(said+hint.String(), c.says) {
				t.Fatalf("%v\n%s\nhint: %s", err, said, hint)
			}
			for _, advice := range hint {
				sh(advice.Command.String())
			}
			if c.flake == "" {
				c.flake = "."
			}
			if _, err := client(t).Identity(t.Context(), dir, c.flake+"#nixosConfigurations.a", ""); err != nil {
				t.Errorf("after the hint %q: %v", hint, err)
			}
		})
	}
}

func TestSystemsInAFile(t *testing.T) {
	t.Parallel()
	const system = "(import ./one.nix)"
	for text, want := range map[string]string{
		system: "default.nix",
		"{ pkgs ? 1 }: { nixos = " + system + "; }":                    "default.nix#nixos",
		`{ nixos = ` + system + `; shell = { }; broken = throw "x"; }`: "default.nix#nixos",
		"{ nixosConfigurations.nixos = " + system + "; }":              "default.nix#nixosConfigurations.nixos",
		"{ config, pkgs, ... }: { }":                                   "",
	} {
		c, dir := client(t), t.TempDir()
		writeFile(t, dir, "one.nix", evaluatedNix)
		writeFile(t, dir, "default.nix", text)
		confs, err := c.SystemsInFile(t.Context(), dir, "default.nix")
		if err != nil || confs["nixos"] != want || len(confs) > 1 {
			t.Errorf("%s: %q, %v, want %q", text, confs, err, want)
		} else if _, err := c.Identity(t.Context(), dir, want, ""); err != nil && want != "" {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestCacheHidesNoWarning(t *testing.T) {
	t.Parallel()
	c := client(t)
	c.cfg.CacheDir = t.TempDir()
	dir := t.TempDir()
	writeFile(t, dir, "flake.nix", `{ nixConfig.cores = 3; outputs = _: { nixosConfigurations.a = builtins.trace "EVALUATED" `+evaluatedNix+`; }; }`)
	shell(t, dir, `git init -q; mkdir secrets; echo 'token filter=crypt' >secrets/.gitattributes; echo LOCKED >secrets/token
		git add .; git -c user.name=a -c user.email=a@b commit -qm x`)
	identify := func() string {
		run, events := recorded(c)
		if _, err := run.Identity(t.Context(), dir, ".#nixosConfigurations.a", ""); err != nil {
			t.Fatal(err)
		}
		return events(tfhosts.EventWarning) + events(tfhosts.EventNotice)
	}
	if said := identify(); !strings.Contains(said, "EVALUATED") {
		t.Fatalf("the first run shows no trace:\n%s", said)
	}
	// As "git-crypt unlock" does, this changes the work tree, and Git still finds it clean.
	shell(t, dir, `git config filter.crypt.smudge 'tr A-Z a-z'; git config filter.crypt.clean 'tr a-z A-Z'
		rm secrets/token; git checkout -q secrets; touch -t 200001010000 secrets/token; git status -s; echo '{ }' >new.nix`)
	if said := identify(); !strings.Contains(said, "EVALUATED") {
		t.Errorf("the cache hides the unlocked file:\n%s", said)
	}
	said := identify()
	isCopied := !isMissing(c.loadFlake(t.Context(), dir, ".").Path) // otherwise Nix reads the work tree
	for word, want := range map[string]bool{"EVALUATED": false, "does not track": true, "secrets/token": isCopied, "cores": true} {
		if strings.Contains(said, word) != want {
			t.Errorf("%q in the cached run: want %t:\n%s", word, want, said)
		}
	}
}
