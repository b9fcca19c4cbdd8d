package setup_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/setup"
)

// New nodes are indented like the others, and everything else in the file stays byte for byte.
func TestAddNodesToAFile(t *testing.T) {
	const flat = `{"nixos_conf":".#nixosConfigurations.web1","host":"192.0.2.1"}`
	for name, c := range map[string]struct{ before, after string }{
		"indented": {
			"{ \"version\":1,\n  \"nodes\": {\n    \"a\" : {\"nixos_conf\": \"./a.nix\",   \"tags\":[ \"x\" ]}\n  },\n\n  \"runner\": {}}",
			"{ \"version\":1,\n  \"nodes\": {\n    \"a\" : {\"nixos_conf\": \"./a.nix\",   \"tags\":[ \"x\" ]}" +
				",\n    \"web1\": {\n      \"nixos_conf\": \".#nixosConfigurations.web1\",\n      \"host\": \"192.0.2.1\"\n    }\n  },\n\n  \"runner\": {}}",
		},
		"tabs and carriage returns": {
			"{\r\n\t\"nodes\": {\r\n\t\t\"a\": {}\r\n\t}\r\n}\r\n",
			"{\r\n\t\"nodes\": {\r\n\t\t\"a\": {},\r\n\t\t\"web1\": {\r\n\t\t\t\"nixos_conf\": \".#nixosConfigurations.web1\",\r\n\t\t\t\"host\": \"192.0.2.1\"\r\n\t\t}\r\n\t}\r\n}\r\n",
		},
		"one line":  {`{"nodes": {"a": {"tags": ["}"]}}, "x": "nodes"}`, `{"nodes": {"a": {"tags": ["}"]}, "web1": ` + flat + `}, "x": "nodes"}`},
		"no nodes":  {`{"version": 1}`, `{"version": 1, "nodes": {"web1":` + flat + `}}`},
		"empty":     {"{\n  \"nodes\": {}\n}\n", "{\n  \"nodes\": {\n    \"web1\": {\n      \"nixos_conf\": \".#nixosConfigurations.web1\",\n      \"host\": \"192.0.2.1\"\n    }\n  }\n}\n"},
		"same user": {`{"ssh": {"username": "root"}, "nodes": {"a": {}}}`, `{"ssh": {"username": "root"}, "nodes": {"a": {}, "web1": ` + flat + `}}`},
		"other user": {
			`{"ssh": {"username": "me"}, "nodes": {"a": {}}}`,
			`{"ssh": {"username": "me"}, "nodes": {"a": {}, "web1": ` + strings.Replace(flat, "}", `,"username":"root"}`, 1) + `}}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "tf-hosts.json")
			if err := os.WriteFile(path, []byte(c.before), 0o640); err != nil {
				t.Fatal(err)
			}
			f, err := setup.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			d := &setup.Draft{Nodes: map[string]*setup.DraftNode{"web1": {NixosConf: ".#nixosConfigurations.web1"}}}
			if err := d.Nodes["web1"].SetAddress("root@192.0.2.1"); err != nil {
				t.Fatal(err)
			}
			text := f.With(d)
			if err := f.Write(text); err != nil {
				t.Fatal(err)
			}
			got, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(c.after, string(got)); diff != "" {
				t.Errorf("the file (-want +got):\n%s", diff)
			}
			if err := f.Write(text); err == nil {
				t.Error("Write replaced a file that had changed since it was read")
			}
		})
	}
}
