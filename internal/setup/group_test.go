package setup

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestAddressesOfAGroup(t *testing.T) {
	type addresses struct{ state, lock, unlock string }
	for name, tt := range map[string]struct {
		in, want addresses
		fails    string
	}{
		"plain":                         {in: addresses{"http://h:8080/state/p/x", "", ""}, want: addresses{"http://h:8080/state/p/x-prod", "", ""}},
		"locks at the address":          {in: addresses{"http://h/s", "http://h/s", "http://h/s"}, want: addresses{"http://h/s-prod", "http://h/s-prod", "http://h/s-prod"}},
		"before a query":                {in: addresses{"http://h/s?a=/b", "", ""}, want: addresses{"http://h/s-prod?a=/b", "", ""}},
		"before a fragment":             {in: addresses{"http://h/s#f", "", ""}, want: addresses{"http://h/s-prod#f", "", ""}},
		"final slash":                   {in: addresses{"http://h/s/", "http://h/s/lock", "http://h/s//lock"}, want: addresses{"http://h/s-prod/", "http://h/s-prod/lock", "http://h/s-prod//lock"}},
		"GitLab":                        {in: addresses{"https://g/api/v4/projects/1/terraform/state/x", "https://g/api/v4/projects/1/terraform/state/x/lock", "https://g/api/v4/projects/1/terraform/state/x/lock"}, want: addresses{"https://g/api/v4/projects/1/terraform/state/x-prod", "https://g/api/v4/projects/1/terraform/state/x-prod/lock", "https://g/api/v4/projects/1/terraform/state/x-prod/lock"}},
		"lock by a query":               {in: addresses{"http://h/s?k=1", "http://h/s?k=1&lock", "http://h/s?unlock"}, want: addresses{"http://h/s-prod?k=1", "http://h/s-prod?k=1&lock", "http://h/s-prod?unlock"}},
		"escaped path":                  {in: addresses{"http://h/a%2Fb%20c", "", ""}, want: addresses{"http://h/a%2Fb%20c-prod", "", ""}},
		"name of the host in the path":  {in: addresses{"http://s/s", "", ""}, want: addresses{"http://s/s-prod", "", ""}},
		"no path":                       {in: addresses{"http://h", "", ""}, fails: "http_backend.address"},
		"root":                          {in: addresses{"http://h/", "", ""}, fails: "http_backend.address"},
		"no path but a query":           {in: addresses{"http://h?s=/x", "", ""}, fails: "http_backend.address"},
		"locks elsewhere":               {in: addresses{"http://h/s", "http://h/locks/s", "http://l/s"}, fails: "http_backend.unlock_address"},
		"lock at a name that is longer": {in: addresses{"http://h/s", "http://h/s2", "http://h/s"}, fails: "http_backend.lock_address"},
		"lock on another port":          {in: addresses{"http://h:1/s", "http://h:2/s", "http://h:2/s"}, fails: "http_backend.lock_address"},
	} {
		setup, err := ForGroup(&tfhosts.Setup{Backend: tfhosts.HTTPBackend{Address: tt.in.state, LockAddress: tt.in.lock, UnlockAddress: tt.in.unlock}}, "prod")
		if tt.fails != "" {
			if err == nil || !strings.Contains(err.Error(), tt.fails) {
				t.Errorf("%s: %v, want an error for %q", name, err, tt.fails)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		got := setup.Backend
		if diff := cmp.Diff(tt.want, addresses{got.Address, got.LockAddress, got.UnlockAddress}, cmp.AllowUnexported(addresses{})); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestForGroup(t *testing.T) {
	for path, want := range map[string]string{
		"/state/p/x": "/state/p/x-prod", "/state/p/x?a=b": "/state/p/x-prod?a=b", "/a%20b/": "/a%20b-prod/", "": "",
	} {
		s := &tfhosts.Setup{Backend: tfhosts.HTTPBackend{Address: "http://h/s"}, Self: &tfhosts.SelfBackend{Node: "a", Path: path}}
		own, err := ForGroup(s, "prod")
		if err != nil || own.Self.Path != want || own.Group != "prod" || own.BaseAddress != "http://h/s" {
			t.Errorf("ForGroup of %q = %+v, %v, want the path %q", path, own, err, want)
		}
		if s.Self.Path != path || s.Backend.Address != "http://h/s" {
			t.Errorf("ForGroup of %q changed the original setup", path)
		}
	}
	if _, err := ForGroup(&tfhosts.Setup{Backend: tfhosts.HTTPBackend{Address: "http://h/s"}, Self: &tfhosts.SelfBackend{Path: "/"}}, "prod"); tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage {
		t.Errorf("self_backend at /: %v, want a usage error", err)
	}
}

func TestGroups(t *testing.T) {
	nodes := func(groups ...string) *tfhosts.Setup {
		s := &tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{}}
		for i, group := range groups {
			s.Nodes[string(rune('a'+i))] = tfhosts.SetupNode{Group: group}
		}
		return s
	}
	if got, err := Groups(nodes("y", "x", "y")); err != nil || !slices.Equal(got, []string{"x", "y"}) {
		t.Errorf("Groups = %q, %v", got, err)
	}
	if _, err := Groups(nodes("x", "", "")); err == nil || !strings.Contains(err.Error(), "b, c") {
		t.Errorf("nodes without a group: %v, want their names", err)
	}
	if _, err := Groups(nodes()); err == nil {
		t.Error("a setup without nodes has groups")
	}
}
