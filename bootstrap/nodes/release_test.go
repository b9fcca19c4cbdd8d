package nodes

import (
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/testbed/formats"
)

// With another spelling or order of the triggers, an upgrade would deploy every node again.
func TestReadsFirstRelease(t *testing.T) {
	recorded := gjson.Get(formats.Read(t, "node.tfstate"), `resources.#(name=="nixos").instances.0.attributes.triggers_replace.value`)
	s, err := setup.Load(t.Context(), setup.Options{Path: formats.Path(t, "tf-hosts.json"), WithoutSecrets: true})
	if err != nil {
		t.Fatal(err)
	}
	entry, err := Of(s)["a"].Entry()
	if err != nil {
		t.Fatal(err)
	}
	entry.ConfigIdentity = recorded.Get("2").Str // it comes from Nix
	var names, values []string
	for _, trigger := range entry.Triggers() {
		names = append(names, trigger.Name)
		values = append(values, *trigger.Value)
	}
	formats.WantKept(t, recorded.Raw, values)
	if got := strings.Join(names, " "); got != "nixos_conf host config_identity host_key ssh_opts" {
		t.Errorf("the triggers are %s", got)
	}
}
