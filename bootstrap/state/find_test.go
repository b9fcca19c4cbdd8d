package state

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestForwardKeepsTheConnectTimeoutOfTheNode(t *testing.T) {
	for limit, want := range map[time.Duration]time.Duration{0: 10 * time.Second, 2 * time.Second: 2 * time.Second, time.Hour: time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			var left time.Duration
			l, err := newLocation(t.TempDir(), Config{
				Setup: &tfhosts.Setup{
					Backend: tfhosts.HTTPBackend{Address: "http://state.test:8080/state/a/b"},
					Nodes:   map[string]tfhosts.SetupNode{"prod.state": {Node: tfhosts.Node{Host: "state.test"}}},
				},
				Forward: func(context.Context, string) (Forward, error) {
					return Forward{ConnectLimit: limit, Close: func() error { return nil }, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
						if at, ok := ctx.Deadline(); ok {
							left = time.Until(at)
						}
						return nil, errors.New("refused")
					}}, nil
				},
			})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := l.finder.try(t.Context(), place{Served: Served{l.Setup.Backend.Address, "prod.state"}}); !errors.Is(err, api.ErrUnreachable) {
				t.Fatalf("try = %v, want ErrUnreachable", err)
			}
			if left != want {
				t.Errorf("with the limit %v a dial had %v, want %v", limit, left, want)
			}
		})
	}
}

// If a node serves the state, its connection is what the user has to fix. Nobody expects a direct connection over plain HTTP.
func TestUnreachableStateServerNamesItsNode(t *testing.T) {
	cfg := Config{
		Setup: &tfhosts.Setup{
			Backend: tfhosts.HTTPBackend{Address: "http://state.test:8080/state/a/b", Username: "u", Password: "p"},
			Nodes:   map[string]tfhosts.SetupNode{"prod.state": {Node: tfhosts.Node{Host: "state.test"}}},
			Self:    &tfhosts.SelfBackend{Node: "prod.state", Port: 8080, Path: "/state/a/b"},
		},
		Forward: func(context.Context, string) (Forward, error) {
			return Forward{}, errors.New("no route to host")
		},
	}
	l, err := newLocation(t.TempDir(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	_, err = l.finder.find(t.Context(), nil)
	var exit *tfhosts.ExitError
	if !errors.As(cfg.unreachableError(err, true), &exit) || !strings.Contains(exit.Hint.String(), "tf-hosts ssh prod.state") {
		t.Errorf("%v, want a hint about the node", exit)
	}
	if errors.Is(err, client.ErrPlainHTTP) || !errors.Is(err, api.ErrUnreachable) {
		t.Errorf("find = %v, want only the error of the node", err)
	}
}

func TestHintOfAnAddressWithoutAName(t *testing.T) {
	r := newRig(t)
	r.host.Start()
	r.setup.Backend.Address = r.host.URL() + "/state/prod"
	var exit *tfhosts.ExitError
	if err := r.run("apply", r.apply, nil); !errors.As(err, &exit) || !strings.Contains(exit.Hint.String(), "/state/PROJECT/NAME") {
		t.Errorf("apply = %v, want a hint with the form of the path", err)
	}
}

// Hints are pasted into a shell, and whoever may lock on the server chooses the ID of the lock.
func TestOnlyAPlainLockIDIsInHints(t *testing.T) {
	holder := api.LockInfo{ID: "x; rm -rf ~"}
	var exit *tfhosts.ExitError
	if !errors.As(lockedError(&api.LockedError{Holder: holder}), &exit) {
		t.Fatal("no exit code")
	}
	for _, hint := range []string{exit.Hint.String(), LockHint(holder).String()} {
		if !strings.HasSuffix(hint, "tf-hosts force-unlock LOCK-ID") {
			t.Errorf("hint %q, want a placeholder", hint)
		}
	}
}

const stateOfNodes = `{"version":4,"serial":3,"lineage":"l","resources":[
 {"mode":"managed","type":"terraform_data","name":"other","instances":[{"index_key":"x","attributes":{"triggers_replace":{"value":["a","b","c","d","e"]}}}]},
 {"module":"module.m","mode":"managed","type":"terraform_data","name":"nixos","instances":[{"index_key":"m","attributes":{}}]},
 {"mode":"managed","type":"terraform_data","name":"nixos","instances":[
  {"index_key":"a","attributes":{"triggers_replace":{"value":["conf","h","/nix/store/one.drv","",""],"type":["tuple",[]]}}},
  {"index_key":"b","status":"tainted","attributes":{"triggers_replace":{"value":["conf","h","/nix/store/two.drv","",""]}}},
  {"index_key":"b","deposed":"00000000","attributes":{"triggers_replace":{"value":["conf","h","/nix/store/three.drv","",""]}}}
 ]}]}`

func TestNodes(t *testing.T) {
	got, err := Nodes([]byte(stateOfNodes))
	triggers := func(id string) tfhosts.Node {
		return tfhosts.Node{NixosConf: "conf", Host: "h", ConfigIdentity: id}
	}
	want := map[string]Node{
		"a": {Triggers: triggers("/nix/store/one.drv")},
		"b": {Tainted: true, Triggers: triggers("/nix/store/two.drv")},
	}
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Errorf("Nodes: %v (-want +got):\n%s", err, diff)
	}
	if got, err := Nodes(nil); err != nil || len(got) > 0 {
		t.Errorf("no state: %v, %v", got, err)
	}
	if _, err := Nodes([]byte(`{"encrypted_data":"x"}`)); !errors.Is(err, ErrEncrypted) {
		t.Errorf("an encrypted state: %v", err)
	}
}
