package setup_test

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestDraft(t *testing.T) {
	t.Parallel()
	const hive = `colmenaHive = makeHive { a.deployment.tags = [ "web" ]; b = { }; laptop.deployment.targetHost = null; };`
	for name, c := range map[string]struct {
		outputs, before, on string
		// after is the setup file, and nodes are the nodes whose host keys init reads.
		after         string
		nodes, others []string
	}{
		"hive": {
			outputs: hive + `colmena = throw "not needed"; nixosConfigurations = { a = 1; iso = 1; };`,
			after:   `{"version": 1, "nodes_from": ".#colmenaHive", "nodes": {}}`, nodes: []string{"a", "b"}, others: []string{"iso", "laptop"},
		},
		"images": {
			outputs: `nixosConfigurations = {
			  iso.config.isoImage = { };
			  card.config = { system.build.sdImage = 1; networking.hostName = "nixos"; };
			  pi.config = { system.build.sdImage = 1; networking.hostName = "pi"; };
			};`,
			on: "*", after: `{"version": 1, "nodes": {}}`, nodes: []string{"pi"}, others: []string{"card", "iso"},
		},
		"selection by tag": {
			outputs: hive, on: "@web",
			after: `{"version": 1, "nodes_from": ".#colmenaHive", "nodes": {"b": {"enable": false}}}`, nodes: []string{"a"}, others: []string{"laptop"},
		},
		"a broken node that is not selected": {
			outputs: `colmenaHive = makeHive { a = { }; b = throw "broken"; };`, on: "a",
			after: `{"version": 1, "nodes_from": ".#colmenaHive", "nodes": {"b": {"enable": false}}}`, nodes: []string{"a"},
		},
		"a broken node": {
			outputs: `colmenaHive = makeHive { a = { }; b = throw "broken"; };`,
			after:   `{"version": 1, "nodes_from": ".#colmenaHive", "nodes": {}}`, nodes: []string{"a"},
		},
		"a later selection disables nothing": {
			outputs: hive, before: `{"version": 1, "nodes_from": ".#colmenaHive"}`, on: "a",
			after: `{"version": 1, "nodes_from": ".#colmenaHive"}`, nodes: []string{"a"},
		},
		"a file that has a node under another name": {
			outputs: hive, before: `{"nodes": {"prod.b": {"nixos_conf": ".#colmenaHive.nodes.\"b\""}}}`,
			after: `{"nodes_from": ".#colmenaHive", "nodes": {"prod.b": {"nixos_conf": ".#colmenaHive.nodes.\"b\""}, "b": {"enable": false}}}`,
			nodes: []string{"a"}, others: []string{"laptop"},
		},
		"the old output and deploy-rs": {
			outputs: `colmena.a = { }; deploy.nodes = {
			  b = { hostname = "b"; profiles.system.path = activate.nixos (system "b"); };
			  ubuntu = { hostname = "u"; profiles.system.path = activate.custom (drv "system-manager") ""; };
			  home = { hostname = "h"; profiles.me.path = activate.custom (drv "home-manager-generation") ""; };
			};`,
			after: `{"version": 1, "nodes_from": [".#colmena", ".#deploy.nodes"], "nodes": {"home": {"enable": false}, "ubuntu": {"enable": false}}}`,
			nodes: []string{"a", "b"},
		},
		"only systems, and packages with the names of the tools": {
			outputs: `nixosConfigurations = { a = 1; b = 1; c = throw "not needed"; "a b" = 1; };
			  legacyPackages.x86_64-linux = { colmena = drv "colmena"; deploy = drv "deploy"; };`,
			before: `{"nodes": {"a": {"nixos_conf": "./a.nix"}, "prod.b": {"nixos_conf": ".#nixosConfigurations.b"}}}`,
			after:  `{"nodes": {"a": {"nixos_conf": "./a.nix"}, "prod.b": {"nixos_conf": ".#nixosConfigurations.b"}}}`, nodes: []string{"c"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFlake(t, c.outputs)
			o := f.options(c.before, setup.Need{On: []string{"*"}, IfBroken: setup.LeaveUnread})
			if c.on != "" {
				o.Need.On = []string{c.on}
			}
			var file *setup.File
			var err error
			if c.before != "" {
				if file, err = setup.ReadFile(o.Path); err != nil {
					t.Fatal(err)
				}
			}
			d, err := setup.NewDraft(t.Context(), o, file)
			if err == nil && c.on != "" {
				err = d.Select(c.on)
			}
			if err != nil {
				t.Fatal(err)
			}
			text := d.Text()
			if file != nil {
				text = file.With(d)
			}
			if file == nil {
				c.after = `{"runner": {"redeploy_drifted": true}, ` + c.after[1:]
			}
			var got, want any
			if err := json.Unmarshal(text, &got); err != nil || json.Unmarshal([]byte(c.after), &want) != nil || !cmp.Equal(got, want) {
				t.Errorf("the setup file is %s, want %s", text, c.after)
			}
			if diff := cmp.Diff([][]string{c.nodes, c.others}, [][]string{tfhosts.SortedNames(d.Nodes), tfhosts.SortedNames(d.Others)}, cmpopts.EquateEmpty()); diff != "" {
				t.Errorf("nodes and others (-want +got):\n%s", diff)
			}
		})
	}
}

func TestAddressOfADraft(t *testing.T) {
	for text, want := range map[string]setup.DraftNode{
		"db1.example.org":            {Host: "db1.example.org", Username: "old", SSHOpts: []string{"Port=1"}},
		"root@192.0.2.1:22":          {Host: "192.0.2.1"},
		"ssh://admin@192.0.2.1:2222": {Host: "192.0.2.1", Username: "admin", SSHOpts: []string{"Port=2222"}},
		"2001:db8::1":                {Host: "2001:db8::1", Username: "old", SSHOpts: []string{"Port=1"}},
		"a@[2001:db8::1]:23":         {Host: "2001:db8::1", Username: "a", SSHOpts: []string{"Port=23"}},
	} {
		got := setup.DraftNode{Username: "old", SSHOpts: []string{"Port=1"}}
		if err := got.SetAddress(text); err != nil {
			t.Errorf("%q: %v", text, err)
		}
		if len(got.SSHOpts) == 0 {
			got.SSHOpts = nil
		}
		if diff := cmp.Diff(want, got, cmpopts.IgnoreUnexported(want)); diff != "" {
			t.Errorf("%q (-want +got):\n%s", text, diff)
		}
	}
	for _, text := range []string{"", "@web1", "web1:", "web1:ssh", "web1:70000", "-oProxyCommand=x", "-x@web1", "a b", "web1/x"} {
		n := setup.DraftNode{Host: "old"}
		if err := n.SetAddress(text); err == nil || n.Host != "old" {
			t.Errorf("%q: %+v, %v; want an error and no change", text, n, err)
		}
	}
}

func TestDraftLeavesAutomaticUpgradesAlone(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `nixosConfigurations.a.config.system.autoUpgrade.enable = true;`)
	d, err := setup.NewDraft(t.Context(), f.options("", setup.Need{On: []string{"*"}}), nil)
	if err != nil {
		t.Fatal(err)
	}
	if bytes.Contains(d.Text(), []byte("redeploy_drifted")) {
		t.Errorf("the setup file is:\n%s", d.Text())
	}
}
