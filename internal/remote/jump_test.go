package remote

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestJumpHostThatIsANode(t *testing.T) {
	t.Parallel()
	nodes := map[string]Node{"unborn": {Err: tfhosts.ErrNoMachine}}
	for _, line := range []string{
		"gate 192.0.2.1 ProxyJump=gate", "nat 192.0.2.1 Port=23 ProxyJump=192.0.2.1:23", "inner 10.0.0.1 ProxyJump=gate", "twin 10.0.0.1 ProxyJump=nat",
		"hen 10.0.0.2 ProxyJump=egg", "egg 10.0.0.3 ProxyJump=hen",
	} {
		w := strings.Fields(line)
		nodes[w[0]] = Node{Target: Target{Node: w[0], Host: w[1], User: "u", HostKey: w[0], Options: w[2:]}}
	}
	cfg := testConfig(t)
	cfg.Nodes = func(_ context.Context, need string) (map[string]Node, error) {
		if _, ok := nodes[need]; !ok && need != "*" { // as if no node were selected
			return map[string]Node{}, nil
		}
		return nodes, nil
	}
	cfg.ConfigFile = filepath.Join(cfg.Home, "config") // so that ssh reads the options, too
	writeFile(t, cfg.ConfigFile, "")
	ofNodes := newTestPool(t, cfg)
	ofCircuits := newTestPool(t, Config{ConfigFile: "none", Home: cfg.Home, NodePool: ofNodes})
	for jump, want := range map[string]string{ // the logins with their pins, or "" for an error
		"gate":            "u@192.0.2.1:22=gate",
		"me@gate:24":      "me@192.0.2.1:24=gate",
		"192.0.2.1":       "u@192.0.2.1:22=gate",
		"192.0.2.1:23":    "u@192.0.2.1:23=nat",
		"me@192.0.2.1:24": "me@192.0.2.1:24=",
		"inner":           "u@192.0.2.1:22=gate u@10.0.0.1:22=inner",
		"me@other,inner":  "me@other:22= u@10.0.0.1:22=inner",
		"nat,10.0.0.1":    "u@192.0.2.1:23=nat u@10.0.0.1:22=twin",
		"10.0.0.1":        "",
		"hen":             "",
		"unborn":          "",
	} {
		for _, p := range []*Pool{ofNodes, ofCircuits} {
			legs, err := p.Legs(t.Context(), Target{Host: "app", User: "root", Options: []string{"ProxyJump=" + jump}})
			var got []string
			for _, leg := range legs[:max(len(legs)-1, 0)] {
				got = append(got, leg.Settings.login()+"="+leg.Target.HostKey)
			}
			if strings.Join(got, " ") != want || (err != nil) != (want == "") {
				t.Errorf("ProxyJump=%s: %q, %v; want %q", jump, got, err, want)
			}
		}
	}
	if legs, err := ofNodes.Legs(t.Context(), nodes["gate"].Target); len(legs) != 1 {
		t.Errorf("the jump host itself has %d legs, want 1: %v", len(legs), err)
	}
}

func TestKeyOfAJumpHostThatIsANode(t *testing.T) {
	t.Parallel()
	bastion, h := startSSHD(t), startSSHD(t)
	for name, row := range map[string]struct {
		pin                     string
		isFirstLogin, isRefused bool
	}{
		"pinned":                {pin: bastion.hostKeys["ed25519"]},
		"another key is pinned": {pin: h.hostKeys["ed25519"], isFirstLogin: true, isRefused: true},
		"new machine":           {isFirstLogin: true},
		"never pinned":          {isRefused: true},
	} {
		node := bastion.target()
		node.Node = "gate"
		node.HostKey = row.pin
		node.NewMachine = row.pin == ""
		cfg := testConfig(t)
		cfg.OnlyKnownHosts = true
		cfg.Nodes = func(context.Context, string) (map[string]Node, error) {
			return map[string]Node{"gate": {Target: node}}, nil
		}
		target := h.target()
		target.NewMachine = row.isFirstLogin
		target.Options = append(target.Options, "ProxyJump=gate")
		_, err := newTestPool(t, cfg).Dial(t.Context(), target)
		if (err != nil) != row.isRefused || errors.As(err, new(*HostKeyError)) != row.isRefused {
			t.Errorf("%s: Dial = %v, want a *HostKeyError: %v", name, err, row.isRefused)
		}
		if err != nil && (Target{}).MayBeNew(err) != row.isFirstLogin {
			t.Errorf("%s: only a first login must wait for the pinned key of its jump host", name)
		}
	}
}
