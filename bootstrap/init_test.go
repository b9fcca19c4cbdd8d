package bootstrap

import (
	"strconv"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/provider"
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
