package main

import (
	"io"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The words are those of nixos-rebuild(8) in nixpkgs 26.11, and of "nh os" in nh 4.4.
const (
	rebuildFlags = `--verbose --quiet --max-jobs -j --cores --log-format --keep-going -k --keep-failed -K --fallback --repair --option --builders --include -I
		--print-build-logs -L --show-trace --accept-flake-config --refresh --impure --offline --no-net --recreate-lock-file --no-update-lock-file
		--no-write-lock-file --no-registries --commit-lock-file --update-input --override-input --no-build-output -Q --no-link --use-substitutes
		--debug --file -f --attr -A --flake -F --no-flake --install-bootloader --install-grub --profile-name -p --specialisation -c --rollback
		--store-path --upgrade --upgrade-all --json --elevate --ask-elevate-password -S --sudo --ask-sudo-password --use-remote-sudo --no-reexec
		--build-host --target-host --no-build-nix --image-variant --diff --fast --no-ssh-tty`
	nhFlags = `--dry -n --ask -a --expr -E --no-nom --out-link -o -d -t --no-use-registries --update -u -U --hostname -H -s --no-specialisation
		--bypass-root-check -R --no-validate --show-activation-logs --elevation-strategy -e -q`
	otherVerbs = `switch boot test build edit repl dry-build dry-run dry-activate build-image build-vm build-vm-with-bootloader list-generations
		os info apply-local`
)

func TestHabitsOfOtherToolsWorkOrAreAnswered(t *testing.T) {
	t.Parallel()
	hintOf := func(args ...string) string {
		p := newProgram()
		p.log = terminal.NewPrinter(io.Discard)
		defer p.log.Close()
		for _, exit := range tfhosts.ExitErrors(p.run(t.Context(), args)) {
			if exit.Code == tfhosts.ExitUsage {
				return exit.Hint.String()
			}
		}
		return ""
	}
	apply := commandNamed(newRootCommand(newProgram()), "apply")
	for flag := range strings.FieldsSeq(rebuildFlags + " " + nhFlags) {
		ofNix, _, refused := nix.CutFlag([]string{flag, "raw", "b"}, "/")
		if ofNix != nil || refused != nil || apply.Flag(strings.TrimLeft(flag, "-")) != nil {
			continue
		}
		want := tfhosts.ExitErrors(otherToolsFlag(apply, flag))
		if hint := hintOf("apply", flag, "x"); len(want) == 0 || hint != want[0].Hint.String() {
			t.Errorf("apply %s has the hint %q", flag, hint)
		}
	}
	for verb := range strings.FieldsSeq(otherVerbs) {
		if hint := hintOf(verb); hint == "" || strings.Contains(hint, "--help") || strings.Contains(hint, "did you mean") {
			t.Errorf("%s has the hint %q", verb, hint)
		}
	}
}

func TestHelpOfOpenTofuLacksRefusedFlags(t *testing.T) {
	t.Parallel()
	const lock, rest = "  -lock=false   Don't hold\n     a lock.\n\n", "  -lock-timeout=0s   Retry.\n\n"
	const help = "Options:\n\n  -backup=path   Path.\n\n" + lock + rest + "  -state=path   Path.\n\n"
	for name, want := range map[string]string{"apply": rest, "plan": lock + rest} {
		verb, _ := tfhosts.LookupVerb(name)
		if got := withoutRefusedFlags(verb, help); got != "Options:\n\n"+want {
			t.Errorf("%s:\n%s", name, got)
		}
	}
}
