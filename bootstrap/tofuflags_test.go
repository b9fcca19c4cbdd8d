package bootstrap

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestParseArguments(t *testing.T) {
	defaults := arguments{parallelism: 10, planParallelism: 50, rebootsAtOnce: 1, wait: time.Minute}
	for _, tt := range []struct {
		verb, words string
		parallelism int
		want        func(*arguments)
	}{
		{"apply", "", 0, func(*arguments) {}},
		{"apply", "", 3, func(a *arguments) { a.parallelism = 3 }},
		{"apply", "-parallelism 7 -lock-timeout=5s", 3, func(a *arguments) {
			a.parallelism, a.planParallelism, a.rebootsAtOnce, a.wait = 7, 7, 7, 5*time.Second
		}},
		{"apply", "--target a --refresh=false saved", 0, func(a *arguments) {
			a.scope, a.operands = fleet.Scope{Targets: []string{`terraform_data.nixos["a"]`}, SkipRefresh: true}, []string{"saved"}
			a.ofScope = SplitArguments([]string{"-target=a", "-refresh=false"})
			a.savedPlan = "/dir/saved"
		}},
		{"plan", "-out p -var-file=v -lock=false -json -quite-new", 0, func(a *arguments) {
			a.out, a.variables, a.flags, a.json = "/dir/p", []string{"-var-file=/dir/v"}, []string{"-quite-new", "-json"}, true
		}},
		{"plan", "-lock -detailed-exitcode -auto-approve=false", 0, func(a *arguments) { a.lock, a.detailedExitcode = true, true }},
		{"destroy", "-auto-approve=0 -detailed-exitcode=f", 0, func(a *arguments) { a.scope.Destroy = true }},
		{"state-mv", "a new", 0, func(a *arguments) {
			a.operands = []string{`terraform_data.nixos["a"]`, `terraform_data.nixos["new"]`}
		}},
		{"state-mv", "old a", 0, func(a *arguments) {
			a.operands = []string{`terraform_data.nixos["old"]`, `terraform_data.nixos["a"]`}
		}},
		{"state-mv", "null_resource.x null_resource.y", 0, func(a *arguments) { a.operands = []string{"null_resource.x", "null_resource.y"} }},
		{"import", "a id", 0, func(a *arguments) { a.operands = []string{`terraform_data.nixos["a"]`, "id"} }},
	} {
		verb, _ := tfhosts.LookupVerb(tt.verb)
		got, err := parseArguments(verb, strings.Fields(tt.words), "/dir", tfhosts.RunnerSettings{Parallelism: tt.parallelism}.AtOnce())
		if err != nil {
			t.Errorf("%s %s: %v", tt.verb, tt.words, err)
			continue
		}
		if err := got.addresses(verb, &tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{"a": {}}}); err != nil {
			t.Errorf("%s %s: %v", tt.verb, tt.words, err)
		}
		want := defaults
		tt.want(&want)
		if diff := cmp.Diff(want, *got, cmp.AllowUnexported(arguments{}, Argument{})); diff != "" {
			t.Errorf("%s %s (-want +got):\n%s", tt.verb, tt.words, diff)
		}
	}
}

func TestIsFlagOn(t *testing.T) {
	for words, want := range map[string]bool{
		"-force": true, "--force": true, "-force=true": true, "-force=1": true, "file -force": true, "-force=false -force": true,
		"": false, "-force=false": false, "-force=0": false, "-force -force=f": false, "force": false, "-id -force": false,
	} {
		if got := IsFlagOn(strings.Fields(words), "force", false); got != want {
			t.Errorf("IsFlagOn(%q) = %v, want %v", words, got, want)
		}
	}
	if !IsFlagOn([]string{"-json"}, "refresh", true) {
		t.Error("a flag that is not set has not its default")
	}
}

// Flags that would bypass the relay or the lock are refused, all at once.
func TestRefusedFlags(t *testing.T) {
	for words, flags := range map[string][]string{
		"-state=x --state-out y -backup=z": {"-state", "-state-out", "-backup"},
		"-chdir /tmp -lock=false -destroy": {"-chdir", "-lock=false", "-destroy"},
		"-lock-timeout=soon":               {"-lock-timeout"},
		"-refresh=maybe":                   {"-refresh"},
		"-parallelism=0":                   {"-parallelism"},
	} {
		apply, _ := tfhosts.LookupVerb("apply")
		_, err := parseArguments(apply, strings.Fields(words), "/", 0)
		if tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage {
			t.Errorf("%s: %v, want a usage error", words, err)
			continue
		}
		for _, flag := range flags {
			if !strings.Contains(err.Error(), flag+" ") {
				t.Errorf("%s: %v, want it to name %s", words, err, flag)
			}
		}
	}
}
