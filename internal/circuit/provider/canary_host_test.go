package provider

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// forgedResource is a resource in the JSON of a state.
type forgedResource struct {
	Mode      string           `json:"mode"`
	Type      string           `json:"type"`
	Name      string           `json:"name"`
	Provider  string           `json:"provider"`
	Instances []forgedInstance `json:"instances"`
}

type forgedInstance struct {
	Attributes map[string]any `json:"attributes"`
	Private    []byte         `json:"private,omitempty"`
}

// forge replaces the resources of the state, and starts another process of the provider.
func (d *deployer) forge(edit func([]forgedResource) []forgedResource) {
	d.t.Helper()
	d.editState(func(text string) string {
		var state map[string]json.RawMessage
		var all []forgedResource
		err := json.Unmarshal([]byte(text), &state)
		if err == nil {
			err = json.Unmarshal(state["resources"], &all)
		}
		if err == nil {
			state["resources"], err = json.Marshal(edit(all))
		}
		edited, err2 := json.Marshal(state)
		if err != nil || err2 != nil {
			d.t.Fatal(err, err2)
		}
		return string(edited) + "\n"
	})
	variables := d.env[1:]
	d.renew()
	d.env = append(d.env, variables...)
	d.expectState()
}

// with returns a copy of a resource with other attributes. If imported is set, its private data claims an import.
func (r forgedResource) with(name string, imported bool, attributes map[string]any) forgedResource {
	one := forgedInstance{Attributes: maps.Clone(r.Instances[0].Attributes), Private: r.Instances[0].Private}
	maps.Copy(one.Attributes, attributes)
	if imported {
		one.Private = slices.Concat([]byte(`{"imported":"dHJ1ZQ==","unread":"dHJ1ZQ==",`), one.Private[1:])
	}
	r.Name, r.Instances = name, []forgedInstance{one}
	return r
}

// stepErrors returns how many steps "status" cannot check, and all that it reports.
func (d *deployer) stepErrors() (n int, report string) {
	d.t.Helper()
	state, err := os.ReadFile(filepath.Join(d.dir, "terraform.tfstate"))
	if err != nil {
		d.t.Fatal(err)
	}
	seen, err := d.hosts.Status.FindDrift(d.t.Context(), state)
	if err != nil {
		d.t.Fatal(err)
	}
	for _, o := range seen {
		if o.Error != "" {
			n++
		}
	}
	return n, fmt.Sprint(seen)
}

// Somebody copies real steps in the state, and points one attribute of each copy at a file that no step manages. The time
// of the last access shows whether the file was read at all.
func TestSlowStatePointsEveryAttributeAtACanary(t *testing.T) {
	t.Parallel()
	d, h := applyEveryType(t)
	const canary, secret = "/srv/cage/canary", "s3cr3t-of-the-canary"
	// Some types make a path from a name.
	const files = canary + " /etc/systemd/system/canary.service /etc/apt/sources.list.d/canary.sources /etc/sysctl.d/90-conn3x-canary.conf /home/canary/.ssh/authorized_keys"
	sum := strings.Fields(on(t, h, `mkdir /srv/cage; mount -t tmpfs -o strictatime,mode=755 none /srv/cage
useradd -m canary; mkdir /home/canary/.ssh
for f in `+files+`; do printf '%s`+secret+`\n' key= ExecStart= 'URIs: ' >$f; done
sha256sum `+canary+`; touch -a -d @1 `+canary))[0]
	const look = "stat -c '%n %i %s %z' " + files + " 2>&1; stat -c %X " + canary + " 2>&1; id canary 2>&1 || :"
	untouched := on(t, h, look)
	check := func(what, said string) {
		t.Helper()
		noSecretIn(t, d, said, secret, sum)
		if is := on(t, h, look); is != untouched {
			t.Errorf("%s has read or changed a canary:\n%s\nwas:\n%s", what, is, untouched)
		}
	}

	var applied []forgedResource
	d.forge(func(all []forgedResource) []forgedResource {
		applied = all
		return slices.Concat(all, pointedAt(t, all, canary))
	})
	check("a plan", d.must(0, "plan", "-out=saved.plan"))
	_, report := d.stepErrors()
	check("status", report)
	// A copy that differs only in an argument without effect is removed. Its receipt has to stay for the other copies.
	on(t, h, `printf '%s\n' '#!/bin/sh' 'case $* in */tf-hosts/receipts/*) exit ;; esac' 'exec /bin/rm "$@"' >/usr/local/bin/rm; chmod 755 /usr/local/bin/rm`)
	check("a refresh", d.apply("-refresh-only"))
	check("an apply", d.apply())

	// The configuration has the addresses, and the state has other paths.
	d.forge(func([]forgedResource) (all []forgedResource) {
		for i, r := range applied {
			paths := map[string]any{}
			for name, value := range r.Instances[0].Attributes {
				if text, _ := value.(string); strings.HasPrefix(text, "/") {
					paths[name] = canary
				}
			}
			all = append(all, r.with(r.Name, i%2 == 0, paths))
		}
		return all
	})
	check("a plan of configured steps", d.must(0, "plan"))
	d.must(0, "plan", "-destroy", "-out=saved.plan")
	check("a destroy with a saved plan", d.must(0, "apply", "saved.plan"))
}

// pointedAt returns copies of steps for each text attribute of each type, with and without forged private data.
func pointedAt(t *testing.T, applied []forgedResource, canary string) (forged []forgedResource) {
	// The host has no firewall, and so no receipts for these.
	for kind, attributes := range map[string]map[string]any{"ufw_rule": {"action": "allow"}, "firewalld": {"service": "http"}} {
		r := applied[0].with("none", false, attributes)
		r.Type = steps.ResourcePrefix + kind
		applied = append(slices.Clip(applied), r)
	}
	for _, kind := range steps.Types() {
		originals := slices.DeleteFunc(slices.Clone(applied), func(r forgedResource) bool { return r.Type != steps.ResourcePrefix+kind.Name })
		if len(originals) == 0 {
			t.Fatalf("everyType has no %s", kind.Name)
		}
		for _, a := range kind.Attributes {
			values := map[steps.AttributeType][]any{
				steps.String: {canary}, steps.StringList: {[]string{canary}}, steps.StringMap: {map[string]string{"ENV": canary}},
			}[a.Type]
			if a.Identity && a.Type == steps.String {
				values = append(values, "canary")
			}
			for i, r := range originals {
				if was, _ := r.Instances[0].Attributes[a.Name].(string); i > 0 && !a.Identity && !strings.HasPrefix(was, "/") {
					continue
				}
				for _, value := range values {
					attributes := map[string]any{a.Name: value}
					if r.Instances[0].Attributes["on_remove"] == steps.ForgetTarget && a.Name != "on_remove" {
						attributes["on_remove"] = steps.DeleteTarget
					}
					for _, imported := range []bool{false, true} {
						forged = append(forged, r.with(fmt.Sprintf("%s_%d", a.Name, len(forged)), imported, attributes))
					}
				}
			}
		}
	}
	return forged
}
