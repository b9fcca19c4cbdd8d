package tofudir

import (
	"errors"
	"io/fs"
	"os"
	"strconv"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/circuit/module"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestInstalledFor(t *testing.T) {
	const source = provider.Source
	environ := []string{`TF_REATTACH_PROVIDERS={"example/debugged": {}}`}
	for provider, want := range map[string]string{
		`provider["terraform.io/builtin/terraform"]`:                              "",
		`provider["` + source + `"]`:                                              "",
		`provider["registry.opentofu.org/example/debugged"]`:                      "",
		`provider["registry.opentofu.org/hashicorp/external"]`:                    "registry.opentofu.org/hashicorp/external",
		`module.m["a.b"].provider["registry.opentofu.org/hashicorp/random"].west`: "registry.opentofu.org/hashicorp/random",
		`provider.aws`: "aws",
	} {
		if got := installedFor(gjson.Parse(`{"provider": `+strconv.Quote(provider)+`}`), environ); got != want {
			t.Errorf("%s: %q, want %q", provider, got, want)
		}
	}
}

func TestMergePinned(t *testing.T) {
	const head = "# This file is maintained automatically by \"tofu init\".\n# Manual edits may be lost in future updates.\n"
	block := func(name, version string) string {
		return "\nprovider \"" + name + "\" {\n  version = \"" + version + "\"\n  hashes = [\n    \"h1:x\",\n  ]\n}\n"
	}
	for name, row := range map[string]struct{ pinned, chosen, want string }{
		"new":                        {"", head + block("a", "1"), head + block("a", "1")},
		"the same":                   {head + block("a", "1"), head + block("a", "1"), head + block("a", "1")},
		"no provider":                {"", head, ""},
		"another setup's, beside it": {head + block("a", "1") + block("c", "1"), head + block("b", "2") + block("c", "2"), head + block("a", "1") + block("b", "2") + block("c", "2")},
	} {
		if got := string(mergePinned([]byte(row.pinned), []byte(row.chosen))); got != row.want {
			t.Errorf("%s: %q, want %q", name, got, row.want)
		}
	}
}

// Nix writes a setup as a file of its own, so that the store is its directory: what root
// wrote there pinned the providers of all fleets of the machine.
func TestNoLockFileIsWrittenToTheNixStore(t *testing.T) {
	s := &Dir{cfg: Config{Setup: &tfhosts.Setup{Dir: nix.DefaultStore}}, tree: &module.Tree{}}
	chosen := "provider \"example.org/a/b\" {\n  version = \"1.0.0\"\n}\n"
	if pinned, err := s.pin(nil, []byte(chosen), false); pinned != nil || err != nil {
		t.Errorf("pin() = %q, %v; want nothing", pinned, err)
	}
	if _, err := os.Lstat(s.pinnedPath()); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s was written, and must be removed: %v", s.pinnedPath(), os.Remove(s.pinnedPath()))
	}
}
