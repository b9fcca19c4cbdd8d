package setup_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const foreignKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"

func hasOwnAddress(_ context.Context, n tfhosts.Node) bool { return n.Host == "192.0.2.1" }

func TestLocalNode(t *testing.T) {
	t.Parallel()
	const other = `, "staging.desk": {"nixos_conf": "y.nix", "local": true}`
	for _, c := range []struct {
		name, entry, more, here string
		isHere, mayBeOff        bool
		problem                 string
	}{
		{name: "desk", entry: `"local": true`, here: "desk", isHere: true},
		{name: "prod.desk", entry: `"local": true`, here: "Desk.example.org", isHere: true},
		{name: "desk", entry: `"local": true, "host": "192.0.2.1"`, here: "desk", isHere: true},
		{name: "desk", entry: `"local": true, "host": "192.0.2.2"`, here: "desk"},
		{name: "desk", entry: `"local": true, "host_key": "` + foreignKey + `"`, here: "desk", mayBeOff: true},
		{name: "desk", entry: `"local": true, "host": "192.0.2.1"`, here: "laptop"},
		{name: "desk", entry: `"local": true`, here: "laptop", mayBeOff: true},
		{name: "desk", entry: `"local": true`, mayBeOff: true},
		{name: "desk", entry: `"host": "192.0.2.1"`, here: "desk"},
		{name: "desk", entry: `"local": false`, here: "desk", problem: "host"},
		{name: "prod.desk", entry: `"local": true`, more: other, here: "desk", problem: "local"},
	} {
		text := fmt.Sprintf(`{"version": 1, "nodes": {%q: {"nixos_conf": "x.nix", %s}%s}}`, c.name, c.entry, c.more)
		s, err := setup.Load(t.Context(), setup.Options{Path: "tf-hosts.json", Text: []byte(text), Here: c.here, IsHere: hasOwnAddress})
		if err != nil || c.problem != "" {
			if err == nil || c.problem == "" || !strings.Contains(err.Error(), c.problem) {
				t.Errorf("%+v: %v", c, err)
			}
			continue
		}
		if (s.LocalNode() == c.name) != c.isHere || s.MayBeOff(c.name, nil) != c.mayBeOff || s.MayBeOff(c.name, []string{c.name}) {
			t.Errorf("%+v: the local node is %q, and MayBeOff = %t", c, s.LocalNode(), s.MayBeOff(c.name, nil))
		}
		if host := s.Nodes[c.name].Host; tfhosts.IsNoAddress(host) == strings.Contains(c.entry, `"host"`) { // the same on every machine
			t.Errorf("%+v: the host is %q", c, host)
		}
	}
}

func TestAddressFromEverySourceBeatsTheHostName(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `colmenaHive = makeHive {
	  desk.deployment = { allowLocalDeployment = true; targetHost = null; };
	  hive.deployment = { allowLocalDeployment = true; targetHost = "192.0.2.2"; };
	  waiting.deployment.allowLocalDeployment = true;
	};`)
	f.write("machines.json", `{"machine": {"id": "1", "host": "192.0.2.3"}}`)
	const text = `{"version": 1, "nodes_from": ".#colmenaHive", "machines": "machines.json", "root_module": "tools", "nodes": {
	  "machine": {"nixos_conf": "x.nix", "local": true}, "variable": {"nixos_conf": "x.nix", "local": true}}}`
	o := f.options(text, setup.Need{On: []string{"*"}}, `SSH_NODES={"variable": {"host": "192.0.2.4"}}`)
	o.IsHere = hasOwnAddress
	for here, want := range map[string]string{"desk": "desk", "hive": "", "waiting": "", "machine": "", "variable": ""} {
		o.Here = here
		s, err := setup.Load(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		if got := s.LocalNode(); got != want {
			t.Errorf("on %s, the local node is %q, want %q", here, got, want)
		}
	}
}

func TestInitMakesNoNodeWithAnAddressLocal(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		outputs, file, sshNodes, address string
		isLocal                          bool
	}{
		"no address": {isLocal: true},
		"--host":     {address: "192.0.2.1"},
		"host":       {file: `"nodes": {"web": {"nixos_conf": "x.nix", "host": "192.0.2.1"}}`},
		"SSH_NODES":  {sshNodes: `{"web": {"host": "192.0.2.1"}}`},
		"machines":   {file: `"machines": "machines.json"`},
		"hive":       {outputs: `colmenaHive = makeHive { web.deployment.targetHost = "192.0.2.1"; };`},
		"deploy-rs":  {outputs: `deploy.nodes.prod = { hostname = "192.0.2.1"; profiles.system.path = activate.nixos (system "web"); };`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFlake(t, `nixosConfigurations.web = system "web";`+c.outputs)
			o := f.options("{"+c.file+"}", setup.Need{On: []string{"*"}, IfBroken: setup.LeaveUnread}, "SSH_NODES="+c.sshNodes)
			o.Here = "web"
			file, err := setup.ReadFile(o.Path)
			if err != nil {
				t.Fatal(err)
			}
			d, err := setup.NewDraft(t.Context(), o, file)
			if err == nil && c.address != "" {
				err = d.Nodes["web"].SetAddress(c.address)
			}
			if err != nil {
				t.Fatal(err)
			}
			if text := string(file.With(d)); strings.Contains(text, `"local"`) != c.isLocal {
				t.Errorf("the setup file is:\n%s", text)
			}
		})
	}
}
