package provider

import (
	"bytes"
	"encoding/json"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"fediversity.eu/tf-hosts/internal/steps"
)

// testdata/state-8357455.json has instances as commit 8357455 stored them. They are read, and a plan with the same
// configuration changes nothing.
func TestStateOfAnOlderVersion(t *testing.T) {
	text, err := os.ReadFile("testdata/state-8357455.json")
	if err != nil {
		t.Fatal(err)
	}
	// Keys could be shorter then.
	text = bytes.ReplaceAll(text, []byte(hmacKey("key").mac("/tmp/tf-hosts-8357455/secret", []byte("secret"))), []byte(hmacKey(testKey).mac("/tmp/tf-hosts-8357455/secret", []byte("secret"))))
	var instances []struct {
		Type       string
		Config     map[string]any
		Attributes json.RawMessage
		Private    []byte
	}
	if err := json.Unmarshal(text, &instances); err != nil || len(instances) == 0 {
		t.Fatal(len(instances), err)
	}
	for _, i := range instances {
		p := newPlanner(t, i.Type[len(steps.ResourcePrefix):])
		resp, err := p.p.UpgradeResourceState(t.Context(), &tfprotov6.UpgradeResourceStateRequest{TypeName: i.Type, RawState: &tfprotov6.RawState{JSON: i.Attributes}})
		if err != nil || len(resp.Diagnostics) > 0 {
			t.Errorf("%s: %v, %v", i.Type, err, resp.Diagnostics)
			continue
		}
		values, err := p.r.decode(resp.UpgradedState)
		if err != nil {
			t.Fatal(err)
		}
		state := values[0]
		written := maps.Clone(i.Config)
		p.r.kind.Upgrade(i.Config)              // as users have to do in theirs
		for _, a := range p.r.kind.Attributes { // states have no secrets, and all defaults
			if value, ok := written[a.Name]; ok && a.WriteOnly {
				i.Config[a.Name] = value
			} else if !ok && i.Config[a.Name] == a.Default {
				delete(i.Config, a.Name)
			}
		}
		config := p.config("", jsonValues(i.Config, p.r.kind))
		config[attrSSH] = state[attrSSH]
		if _, ok := i.Config["triggers"]; ok {
			config["triggers"] = tftypes.NewValue(tftypes.Object{AttributeTypes: map[string]tftypes.Type{"a": tftypes.String}}, map[string]tftypes.Value{"a": wireValue("1", steps.String)})
		}
		planned, replace, diags := p.plan(config, state)
		if len(diags) > 0 || len(replace) > 0 || !planned.value(p.r.wire).Equal(state.value(p.r.wire)) {
			t.Errorf("%s: %v, replaced by %v; planned\n%v\nwant\n%v", i.Type, diags, replace, planned, state)
		}
		if readPrivate(i.Private).receipt == "" {
			t.Errorf("%s: the name of its receipt is lost", i.Type)
		}
	}
}

func TestUpgradeOfOldWords(t *testing.T) {
	p := newPlanner(t, "file")
	resp, err := p.p.UpgradeResourceState(t.Context(), &tfprotov6.UpgradeResourceStateRequest{
		TypeName: "conn3x_file", RawState: &tfprotov6.RawState{JSON: []byte(`{"path": "/a", "on_remove": "remove", "gone": 1}`)},
	})
	values, err2 := p.r.decode(resp.UpgradedState)
	if err != nil || err2 != nil || len(resp.Diagnostics) > 0 || values[0].text("on_remove") != steps.DeleteTarget || values[0].text("path") != "/a" {
		t.Errorf("%v, %v, %v: %v", err, err2, resp.Diagnostics, values)
	}
}

// Whoever can write to the state can put anything there. OpenTofu crashes on optional attributes, needs hours for
// large numbers, and does not name the resource in its errors.
func TestStateWithWrongValues(t *testing.T) {
	p := newPlanner(t, "command")
	for state, want := range map[string]string{
		`null`: "no valid attributes",
		``:     "no valid attributes",
		`[]`:   "no valid attributes",
		`{"triggers": ` + strings.Repeat("[", 11000) + strings.Repeat("]", 11000) + `}`: "no valid attributes",
		`{"command": 1}`:                                 `"command"`,
		`{"skipped": "x"}`:                               `"skipped"`,
		`{"ssh": []}`:                                    `"ssh"`,
		`{"ssh": {"host": {}}}`:                          `"ssh"`,
		`{"ssh": {"port": 1e60000000}}`:                  `"ssh"`,
		`{"exit_code": 1.5}`:                             `"exit_code"`,
		`{"environment": {"a": 1}}`:                      `"environment"`,
		`{"triggers": 5}`:                                `"triggers"`,
		`{"triggers": {"type": "x", "value": 1}}`:        `"triggers"`,
		`{"triggers": {"type": "number", "value": "x"}}`: `"triggers"`,
		`{"triggers": {"type": ["tuple", ["number"]], "value": [1e60000000]}}`:                                  `"triggers"`,
		`{"triggers": {"type": ["object", {"a": "string"}, ["b"]], "value": {}}}`:                               `"triggers"`,
		`{"triggers": {"type": ["list", ["object", {}, ["b"]]], "value": []}}`:                                  `"triggers"`,
		`{"triggers": {"type": ["object", {"a": "number"}], "value": {"a": 1e300}}}`:                            "",
		`{"triggers": {"type": ["tuple", ["string", ["list", "bool"], "bool"]], "value": ["a", [true], null]}}`: "",
		`{"ssh": null}`:        "",
		`{"argv": {"a": "b"}}`: `"argv"`,
	} {
		resp, err := p.p.UpgradeResourceState(t.Context(), &tfprotov6.UpgradeResourceStateRequest{TypeName: "conn3x_command", RawState: &tfprotov6.RawState{JSON: []byte(state)}})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, d := range resp.Diagnostics {
			got += d.Detail
		}
		if (got == "") != (want == "") || !strings.Contains(got, want) || strings.Contains(got, "bug") {
			t.Errorf("%.80s: %q, want an error with %q", state, got, want)
		}
	}
}
