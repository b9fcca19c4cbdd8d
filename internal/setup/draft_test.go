package setup_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// draftOf evaluates a flake. Nobody named the user of a host that ends with "mine".
func draftOf(t *testing.T, flake string) *setup.Draft {
	t.Helper()
	if testing.Short() {
		t.Skip("runs Nix, which -short leaves out")
	}
	if _, err := exec.LookPath("nix"); err != nil {
		t.Skip(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "flake.nix"), []byte(flake), 0o600); err != nil {
		t.Fatal(err)
	}
	hosts, err := nix.New(nix.Config{}).EvaluateFlake(t.Context(), dir, setup.FlakeHosts)
	if err != nil {
		t.Fatal(err)
	}
	return newDraft(t, hosts)
}

func newDraft(t *testing.T, hosts []byte) *setup.Draft {
	t.Helper()
	d, err := setup.NewDraft(hosts, setup.DraftOptions{
		Login: func(host string) string { return "me-on-" + host },
		CheckOptions: func(options []string) error {
			if strings.HasPrefix(options[0], "Unsupported") {
				return errors.New("not supported")
			}
			return nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// wantDraft compares the setup file, which must be valid once every node has a host.
func wantDraft(t *testing.T, d *setup.Draft, want string, others, notes []string) {
	t.Helper()
	if diff := cmp.Diff(want, string(d.Text())); diff != "" {
		t.Errorf("the setup (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(others, tfhosts.SortedNames(d.Others)); diff != "" {
		t.Errorf("systems without an address (-want +got):\n%s", diff)
	}
	if len(d.Notes) != len(notes) {
		t.Errorf("notes = %q, want %d", d.Notes, len(notes))
	}
	for i := range min(len(notes), len(d.Notes)) {
		for word := range strings.FieldsSeq(notes[i]) {
			if !strings.Contains(d.Notes[i], word) {
				t.Errorf("note %q does not contain %q", d.Notes[i], word)
			}
		}
	}
	if _, err := setup.Load(t.Context(), setup.Options{Text: d.Text()}); err != nil {
		t.Error(err)
	}
}

// The nodes of the hive have the options that colmena declares in src/nix/hive/options.nix, and their
// defaults. colmena evaluates a node only when somebody asks for it.
func TestDraftOfAHive(t *testing.T) {
	wantDraft(t, draftOf(t, `{
  outputs = { self }: let
    node = name: deployment: {
      config = {
        deployment = {
          targetHost = name; targetPort = null; targetUser = "root"; allowLocalDeployment = false; buildOnTarget = false;
          tags = [ ]; keys = { }; replaceUnknownProfiles = true; privilegeEscalationCommand = [ "sudo" "-H" "--" ]; sshOptions = [ ];
        } // deployment;
        system.build.toplevel = throw "no system is evaluated";
      };
    };
  in {
    colmenaHive = {
      __schema = "v0.5";
      nodes = builtins.mapAttrs node {
        plain = { };
        "db1.example.org" = { targetHost = "192.0.2.1"; targetPort = 2222; targetUser = "admin"; tags = [ "db" "a b" ]; buildOnTarget = true; };
        mine = { targetUser = null; privilegeEscalationCommand = [ "doas" ]; sshOptions = [ "-J" "jump" "-oUnsupported=x" ]; };
        secret = { keys."token.txt" = { text = throw "no secret is read"; }; };
        laptop = { targetHost = null; };
      };
      introspect = throw "not needed";
    };
    packages = throw "not needed";
  };
}`), `{
  "version": 1,
  "nodes": {
    "db1.example.org": {
      "nixos_conf": ".#colmenaHive.nodes.\"db1.example.org\"",
      "host": "192.0.2.1",
      "username": "admin",
      "ssh_opts": [
        "Port=2222"
      ],
      "tags": [
        "db"
      ],
      "runner": {
        "build_on": "target"
      }
    },
    "mine": {
      "nixos_conf": ".#colmenaHive.nodes.mine",
      "host": "mine",
      "username": "me-on-mine",
      "ssh_opts": [
        "ProxyJump=jump"
      ],
      "runner": {
        "become": [
          "doas"
        ]
      }
    },
    "plain": {
      "nixos_conf": ".#colmenaHive.nodes.plain",
      "host": "plain"
    },
    "secret": {
      "nixos_conf": ".#colmenaHive.nodes.secret",
      "host": "secret"
    }
  }
}
`, []string{"laptop"}, []string{`db1.example.org: "a b"`, "mine: Unsupported=x", "secret: deployment.keys token.txt"})
}

// The settings of a profile come before those of its node, and these before those of all nodes, as in
// make_deploy_data of deploy-rs. activate.nixos names the profile.
func TestDraftOfDeployRS(t *testing.T) {
	wantDraft(t, draftOf(t, `{
  outputs = { self }: let
    system = name: { config.system = { inherit name; nixos.label = "26.05"; build.toplevel = throw "no system is evaluated"; }; };
    activate = name: { type = "derivation"; name = "activatable-nixos-system-${name}-26.05"; drvPath = throw "no profile is evaluated"; };
  in {
    nixosConfigurations = builtins.mapAttrs (name: _: system name) { web1 = 1; db1 = 1; iso = 1; };
    deploy = {
      sshUser = "deploy";
      sshOpts = [ "-p" "2121" ];
      remoteBuild = true;
      autoRollback = true;
      nodes = {
        web1 = { hostname = "web1.example.org"; sshUser = "other"; profiles.system = { sshUser = "root"; path = activate "web1"; }; profiles.home = { }; };
        database = { hostname = "192.0.2.1"; sshOpts = [ "-i" "~/.ssh/db" "-A" ]; remoteBuild = false; sudo = "doas -u"; interactiveSudo = true; magicRollback = false; autoRollback = false; profiles.system = { confirmTimeout = 60; magicRollback = false; }; profiles.system.path = activate "db1"; };
        mac = { hostname = "mac"; profiles.system.path = activate "mac"; };
      };
    };
  };
}`), `{
  "version": 1,
  "nodes": {
    "database": {
      "nixos_conf": ".#nixosConfigurations.db1",
      "host": "192.0.2.1",
      "username": "deploy",
      "ssh_opts": [
        "IdentityFile=~/.ssh/db",
        "Port=2121"
      ],
      "runner": {
        "become": [
          "doas",
          "-u",
          "root"
        ],
        "guard": false
      }
    },
    "web1": {
      "nixos_conf": ".#nixosConfigurations.web1",
      "host": "web1.example.org",
      "ssh_opts": [
        "Port=2121"
      ],
      "runner": {
        "build_on": "target"
      }
    }
  }
}
`, []string{"iso"}, []string{"database: password become_password_file", "database: autoRollback, confirmTimeout", "mac: nixosConfigurations", "web1: profile home"})
}

// A flake with systems alone, and one with a hive that is not evaluated.
func TestDraftWithoutAddresses(t *testing.T) {
	d := draftOf(t, `{ outputs = _: { nixosConfigurations = { web1 = throw "not needed"; "a b" = 1; }; colmena = throw "not needed"; }; }`)
	if len(d.Nodes) != 1 || d.Nodes["web1"].Host != "" || !d.RawHive || len(d.Notes) != 1 {
		t.Errorf("draft = %+v", d)
	}
	if d = draftOf(t, `{ outputs = _: { }; }`); len(d.Nodes)+len(d.Others)+len(d.Notes) != 0 || d.RawHive {
		t.Errorf("draft of an empty flake = %+v", d)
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

func TestSelectionOfADraft(t *testing.T) {
	d := newDraft(t, []byte(`{"systems": ["a", "b", "laptop"], "nodes": {
		"a": {"attribute": ["nixosConfigurations", "a"], "host": "a", "tags": ["web"]},
		"b": {"attribute": ["nixosConfigurations", "b"], "host": "b"}}}`))
	if _, err := d.Add("lapto"); tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage {
		t.Errorf("an unknown system: %v", err)
	}
	if err := d.Select("@web,laptop"); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{"a", "laptop"}, tfhosts.SortedNames(d.Nodes)); diff != "" {
		t.Errorf("nodes (-want +got):\n%s", diff)
	}
}
