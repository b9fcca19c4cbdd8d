package provider

import (
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

func TestStateWithMissingAndExtraAttributes(t *testing.T) {
	p := newPlanner(t, "file")
	resp, err := p.p.UpgradeResourceState(t.Context(), &tfprotov6.UpgradeResourceStateRequest{
		TypeName: "conn3x_file", RawState: &tfprotov6.RawState{JSON: []byte(`{"path": "/a", "content_wo": "x", "gone": 1}`)},
	})
	got, err2 := decode(resp.UpgradedState, p.r.wire)
	if err != nil || err2 != nil || len(resp.Diagnostics) > 0 {
		t.Fatal(err, err2, resp.Diagnostics)
	}
	if got.text("path") != "/a" || got.text("on_remove") != steps.ForgetTarget || !got.is("follow", false) || !got.isNull("content_wo") {
		t.Errorf("got %v, want the path, the defaults and no secret", got)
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
