package bootstrap

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// submitted runs a verb with a DEPLOYMENT. Instead of evaluating an expression, it returns the
// names in the submission's "keep".
func (r *rig) submitted(verb, submission string, change func(*Config), args ...string) outcome {
	r.tb.Helper()
	v, ok := tfhosts.LookupVerb(verb)
	if !ok {
		r.tb.Fatalf("no verb %q", verb)
	}
	return r.runBy(v, args, func(ctx context.Context, cfg Config) error {
		cfg.Deployment = submission
		cfg.Driver.(*modelHosts).names = func(_ context.Context, expr, path string) ([]string, error) {
			text, err := os.ReadFile(path)
			if err != nil || expr != r.setup.PublishedNamesExpr {
				r.tb.Errorf("names of %q by %q: %v", path, expr, err)
			}
			var s struct{ Keep []string }
			return s.Keep, json.Unmarshal(text, &s)
		}
		if change != nil {
			change(&cfg)
		}
		return Run(ctx, cfg)
	})
}

func TestDeploymentTurnsNodesOff(t *testing.T) {
	t.Parallel()
	r := newRig(t, 3)
	r.setup.PublishedNamesExpr = "s: s.keep"
	r.want(0, "apply")

	const submission = `{"keep": ["prod.app0", "prod.app2"]}`
	if out := r.submitted("plan", submission, nil, "-detailed-exitcode"); out.code != 2 || !strings.Contains(out.stdout, "1 to destroy") {
		t.Errorf("plan: code %d (%v), want 2 and one to destroy\n%s", out.code, out.err, out.stdout)
	}
	// tf-hosts does not even evaluate a node that was turned off.
	r.changeNode("prod.app1", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "" })
	out := r.submitted("apply", submission, nil)
	if out.code != 0 || len(out.deployed) != 0 {
		t.Fatalf("apply: code %d (%v), deployed %q, want 0 and none", out.code, out.err, out.deployed)
	}
	if !out.says("prod.app1") {
		t.Error("the removed node is not named")
	}
	if got := gjson.Get(out.stdout, "nodes.value.@keys").Raw; got != `["prod.app0","prod.app2"]` {
		t.Errorf("nodes in the outputs = %s, want those that stay", got)
	}
	// From a file, relative to the caller. The name of a node can still be used as its address.
	if err := os.WriteFile(filepath.Join(r.dir, "submission.json"), []byte(submission), 0o600); err != nil {
		t.Fatal(err)
	}
	if out := r.submitted("plan", "submission.json", nil, "-detailed-exitcode"); out.code != 0 {
		t.Errorf("plan from the file: code %d (%v), want 0", out.code, out.err)
	}
	// All nodes can be turned off with --allow empty, and the state still counts as that of this
	// setup.
	if out := r.submitted("apply", `{}`, func(c *Config) { c.Allow = consent.Allowed{"empty"} }); out.code != 0 {
		t.Errorf("apply of none: code %d (%v), want 0", out.code, out.err)
	}
	if out := r.want(0, "state-list"); out.stdout != "" {
		t.Errorf("state after all were turned off:\n%s", out.stdout)
	}
}

func TestDeploymentRefuses(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.setup.PublishedNamesExpr = "s: s.keep"
	r.setup.Self = &tfhosts.SelfBackend{Node: "prod.app0"}
	for name, tt := range map[string]struct {
		submission string
		change     func(*Config)
		code       int
		want       string
	}{
		"cut off":             {submission: `{"keep": `, want: "DEPLOYMENT"},
		"a list, not quoted":  {submission: `[{"password": "secret"}]`, want: "DEPLOYMENT"},
		"file is not there":   {submission: "absent.json", want: "no such file"},
		"unknown nodes":       {submission: `{"keep": ["prod.app0", "x", "y"]}`, want: `"x", "y"`},
		"empty":               {submission: `{"keep": []}`, want: "every node"},
		"without the backend": {submission: `{"keep": ["prod.app1"]}`, want: `"prod.app0"`},
		"without the backend, though empty is allowed": {
			submission: `{"keep": ["prod.app1"]}`, change: func(c *Config) { c.Allow = consent.Allowed{"empty"} }, want: `"prod.app0"`,
		},
		"empty in a bootstrap": {
			submission: `{}`, change: func(c *Config) { c.Allow, c.Bootstrap = consent.Allowed{"empty"}, true }, want: `"prod.app0"`,
		},
		"no expression": {
			submission: `{}`, want: "DEPLOYMENT",
			change: func(c *Config) {
				s := *c.Setup
				s.PublishedNamesExpr = ""
				c.Setup = &s
			},
		},
		"expression fails": {
			submission: `{}`, want: "not a list",
			change: func(c *Config) {
				c.Driver.(*modelHosts).names = func(context.Context, string, string) ([]string, error) { return nil, errors.New("not a list") }
			},
		},
		"no nix": {
			submission: `{}`, want: "not installed", code: tfhosts.ExitFailed,
			change: func(c *Config) {
				c.Driver.(*modelHosts).names = func(context.Context, string, string) ([]string, error) {
					return nil, tfhosts.WithExit(tfhosts.ExitFailed, "", errors.New("nix is not installed"))
				}
			},
		},
	} {
		if tt.code == 0 {
			tt.code = tfhosts.ExitUsage
		}
		for _, verb := range []string{"apply", "state-list"} {
			out := r.submitted(verb, tt.submission, tt.change)
			if out.code != tt.code || out.err == nil || !strings.Contains(out.err.Error(), tt.want) {
				t.Errorf("%s: %s: code %d, %v, want %d and %q", name, verb, out.code, out.err, tt.code, tt.want)
			}
		}
	}
	if diff := cmp.Diff([]string(nil), entries(t, filepath.Join(r.dir, "work"))); diff != "" {
		t.Errorf("working dirs after refusals (-want +got):\n%s", diff)
	}
}

// entries lists a directory, which may be missing.
func entries(t *testing.T, dir string) []string {
	t.Helper()
	all, err := os.ReadDir(dir)
	if err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
	var names []string
	for _, e := range all {
		names = append(names, e.Name())
	}
	return names
}
