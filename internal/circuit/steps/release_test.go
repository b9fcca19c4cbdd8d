package steps

import (
	"encoding/base64"
	"os/exec"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/formats"
)

// With another name or hash, every receipt on every host would be orphaned, and no step could be removed.
func TestReadsFirstRelease(t *testing.T) {
	decoded := func(text string) []byte {
		plain, _ := base64.StdEncoding.DecodeString(text) // then no receipt is found
		return plain
	}
	isCovered := map[string]bool{}
	for _, resource := range formats.Steps(t) {
		kind, err := Lookup(strings.TrimPrefix(resource.Get("type").Str, ResourcePrefix))
		if err != nil {
			t.Fatal(err)
		}
		isCovered[kind.Name] = true
		if kind.OnlyNew { // a handler has no receipt
			continue
		}
		args := map[string]any{}
		for _, a := range kind.Attributes {
			switch value := resource.Get("instances.0.attributes." + a.Name); {
			case value.Type == gjson.Null, a.Name == "triggers": // only the provider sees triggers
			case a.Type == Int:
				args[a.Name] = value.Int()
			case a.Type == IntList:
				var numbers []int64
				for _, n := range value.Array() {
					numbers = append(numbers, n.Int())
				}
				args[a.Name] = numbers
			default:
				args[a.Name] = value.Value()
			}
		}
		s := kind.New(kind.valuesOf(args))
		s.Key = gjson.ParseBytes(decoded(gjson.GetBytes(decoded(resource.Get("instances.0.private").Str), "receipt").Str)).Str
		const check = `missing() { [ ! -e "$1" ]; }; covered "$1" "$2"`
		receipt := formats.Path(t, "receipts/"+s.receiptKey())
		if err := exec.Command("sh", "-c", loadScript("receipt/load.sh")+check, "sh", receipt, s.Fingerprint()).Run(); err != nil {
			t.Errorf("%s: no receipt covers it: %v", resource.Get("[type,name]"), err)
		}
	}
	for _, kind := range Types() {
		if !isCovered[kind.Name] {
			t.Errorf("record a state and a receipt of the type %s", kind.Name)
		}
	}
}
