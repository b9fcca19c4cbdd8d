package groups

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// rig runs verbs on three groups of two nodes: a with a1 and a2, and so on. It calls run instead of
// bootstrap.Run.
type rig struct {
	cfg            bootstrap.Config
	run            func(cfg bootstrap.Config) error
	stdout, stderr bytes.Buffer

	mu    sync.Mutex
	calls []string // the group and the arguments of each run
}

func newRig(t *testing.T) *rig {
	r := &rig{run: func(bootstrap.Config) error { return nil }}
	nodes := map[string]tfhosts.SetupNode{}
	for _, group := range []string{"a", "b", "c"} {
		nodes[group+"1"], nodes[group+"2"] = tfhosts.SetupNode{Group: group}, tfhosts.SetupNode{Group: group}
	}
	r.cfg = bootstrap.Config{
		Loaded:      bootstrap.Loaded{Setup: &tfhosts.Setup{Nodes: nodes, Backend: tfhosts.HTTPBackend{Address: "http://h/s"}}},
		Environment: bootstrap.Environment{StateDir: t.TempDir(), Stdout: &r.stdout, Stderr: &r.stderr, Display: terminal.Tables{}},
	}
	return r
}

func (r *rig) verb(line string, names ...string) error {
	words := strings.Fields(line)
	verb, _ := tfhosts.LookupVerb(words[0])
	if words[0] == "reboot" {
		verb = bootstrap.VerbReboot()
	}
	r.cfg.Verb, r.cfg.Args, r.calls = verb, words[1:], nil
	r.stdout.Reset()
	err := Run(context.Background(), r.cfg, names, func(_ context.Context, cfg bootstrap.Config) error {
		r.mu.Lock()
		r.calls = append(r.calls, strings.TrimSpace(cfg.Setup.Group+" "+strings.Join(cfg.Args, " ")))
		r.mu.Unlock()
		return r.run(cfg)
	})
	slices.Sort(r.calls)
	return err
}

func TestArgumentsReachTheirGroup(t *testing.T) {
	for _, tt := range []struct {
		verb  string
		names []string
		want  []string
	}{
		{"plan -target=terraform_data.x", nil, []string{"a -target=terraform_data.x", "b -target=terraform_data.x", "c -target=terraform_data.x"}},
		{"plan -out=p", []string{"b"}, []string{"b -out=p"}},
		{"apply saved-plan", []string{"b"}, []string{"b saved-plan"}},
		{"taint a1", nil, []string{"a a1"}},
		{"state-rm a1 b2 " + tfhosts.NodeAddress("a2"), nil, []string{"a a1 " + tfhosts.NodeAddress("a2"), "b b2"}},
		{"state-mv gone a1", nil, []string{"a gone a1"}},
		{"import -var=x=1 c1 id", nil, []string{"c -var=x=1 c1 id"}},
	} {
		r := newRig(t)
		r.cfg.CallerDir = t.TempDir()
		if err := os.WriteFile(filepath.Join(r.cfg.CallerDir, "saved-plan"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := r.verb(tt.verb, tt.names...); err != nil || !slices.Equal(r.calls, tt.want) {
			t.Errorf("%s %q: %q, %v, want %q", tt.verb, tt.names, r.calls, err, tt.want)
		}
	}
}

// After failed nodes, the next group begins, and the count of failures that they share decides whether it reboots any.
func TestGroupsRebootInTurn(t *testing.T) {
	for code, want := range map[int][]string{tfhosts.ExitFailed: {"a", "b"}, tfhosts.ExitNodesFailed: {"a", "b", "c"}} {
		r := newRig(t)
		counts := map[*schedule.Failures]bool{}
		r.run = func(cfg bootstrap.Config) error {
			counts[cfg.Failures] = true
			return map[string]error{"b": tfhosts.Exit(code)}[cfg.Setup.Group]
		}
		if err := r.verb("reboot"); tfhosts.ExitCodeOf(err) != code || !slices.Equal(r.calls, want) || len(counts) != 1 || counts[nil] {
			t.Errorf("after exit code %d, the groups %q have run with the counts %v: %v", code, r.calls, counts, err)
		}
	}
}

func TestRefused(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*bootstrap.Config)
		names  []string
		verb   string
		want   string
	}{
		"a node without a group": {change: func(c *bootstrap.Config) { c.Setup.Nodes["d1"] = tfhosts.SetupNode{} }, want: "d1"},
		"an unknown group":       {names: []string{"a", "z"}, want: `"z"`},
		"an address without a path": {
			change: func(c *bootstrap.Config) { c.Setup.Backend.Address = "http://h" }, want: "http_backend.address",
		},
		"a bootstrap without a backend node": {change: func(c *bootstrap.Config) { c.Bootstrap = true }},
		"a bootstrap of another group": {change: func(c *bootstrap.Config) {
			c.Bootstrap, c.Setup.Self = true, &tfhosts.SelfBackend{Node: "a1"}
		}, names: []string{"b"}, want: `"a1"`},
		"a selection in another group":    {change: func(c *bootstrap.Config) { c.On = []string{"a1"} }, names: []string{"b"}},
		"a saved plan":                    {verb: "apply plan.bin", want: "plan.bin"},
		"a plan to a file":                {verb: "plan -out p", want: "-out"},
		"the lock of one state":           {verb: "force-unlock id", want: "force-unlock"},
		"an unknown node":                 {verb: "taint gone", want: "gone"},
		"a node of a group not named":     {verb: "state-rm c1", names: []string{"a", "b"}, want: `"c"`},
		"a rename across groups":          {verb: "state-mv a1 b1", want: "state-mv"},
		"a flag that is refused anyway":   {verb: "apply -chdir=x", want: "-chdir"},
		"a parallelism that is too small": {verb: "apply -parallelism=0", want: "-parallelism"},
	} {
		r := newRig(t)
		if tt.change != nil {
			tt.change(&r.cfg)
		}
		if tt.verb == "" {
			tt.verb = "apply"
		}
		err := r.verb(tt.verb, tt.names...)
		if tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage || strings.Count(err.Error(), tt.want) == 0 || len(r.calls) > 0 {
			t.Errorf("%s: %v after the runs %q, want a usage error about %q", name, err, r.calls, tt.want)
		}
		if files, err := os.ReadDir(r.cfg.StateDir); err != nil || len(files) > 0 {
			t.Errorf("%s: created %v, %v", name, files, err)
		}
	}
}

func TestAnswers(t *testing.T) {
	r := newRig(t)
	r.run = func(cfg bootstrap.Config) error {
		group := cfg.Setup.Group
		switch {
		case group == "c":
			return errors.New("fails")
		case cfg.Verb.Name == "state-list":
			_, _ = fmt.Fprintf(cfg.Stdout, "x\ny\n") // a buffer
		case cfg.Verb.Name == "plan":
			_, _ = fmt.Fprintf(cfg.Stdout, "{\"n\": 1.10}\n{}\n") // a buffer
		default:
			_, _ = fmt.Fprintf(cfg.Stdout, `{"name": %q, "n": 1.10}`, group) // a buffer
		}
		return nil
	}
	for verb, want := range map[string]string{
		"state-list": "[a] x\n[a] y\n[b] x\n[b] y\n",
		"plan -json": "{\"n\": 1.10,\"group\":\"a\"}\n{\"group\":\"a\"}\n{\"n\": 1.10,\"group\":\"b\"}\n{\"group\":\"b\"}\n",
	} {
		if r.verb(verb) == nil || r.stdout.String() != want {
			t.Errorf("%s printed %s, want %s", verb, r.stdout.String(), want)
		}
	}
	for _, verb := range []string{"apply", "state-pull", "output -json"} {
		var got map[string]struct {
			Name string
			N    json.Number
		}
		if r.verb(verb) == nil || json.Unmarshal(r.stdout.Bytes(), &got) != nil || len(got) != 2 || got["b"].Name != "b" || got["b"].N != "1.10" {
			t.Errorf("%s printed %s, want one document with a and b", verb, r.stdout.String())
		}
	}
	if err := r.verb("state-pull", "b"); err != nil || r.stdout.String() != `{"name": "b", "n": 1.10}` {
		t.Errorf("state-pull of one group printed %s, %v, want only its JSON", r.stdout.String(), err)
	}
}

func TestErrorsNameTheirGroup(t *testing.T) {
	r := newRig(t)
	r.run = func(cfg bootstrap.Config) error {
		switch cfg.Setup.Group {
		case "a":
			return tfhosts.Exit(tfhosts.ExitChanges)
		case "b":
			return errors.Join(errors.New("one"), tfhosts.WithExit(tfhosts.ExitLocked, tfhosts.Advise("", tfhosts.Cmd("force-unlock", "1")).Say("or ask whoever runs tf-hosts there"), errors.New("two")))
		}
		return nil
	}
	err := r.verb("plan")
	if tfhosts.ExitCodeOf(err) != tfhosts.ExitLocked || strings.TrimSpace(err.Error()) != "group \"b\": one\ngroup \"b\": two" {
		t.Errorf("exit code %d, %v", tfhosts.ExitCodeOf(err), err)
	}
	for _, exit := range tfhosts.ExitErrors(err) {
		if exit.Hint.String() != "" && exit.Hint.String() != "tf-hosts all --group b force-unlock 1; or ask whoever runs tf-hosts there" {
			t.Errorf("hint %q, want its command for the group", exit.Hint.String())
		}
	}
}

// A node of one group serves the states of all groups.
func TestOrder(t *testing.T) {
	for _, tt := range []struct {
		verb      string
		bootstrap bool
		fails     string
		want      []string // the first and the last group
	}{
		{"apply", true, "", []string{"b", ""}},
		{"apply", true, "b", []string{"b", "b"}},
		{"destroy", false, "", []string{"", "b"}},
		{"destroy", false, "a", []string{"", ""}},
	} {
		r := newRig(t)
		r.cfg.Setup.Self, r.cfg.Bootstrap = &tfhosts.SelfBackend{Node: "b2", Path: "/s"}, tt.bootstrap
		var mu sync.Mutex
		var order []string
		r.run = func(cfg bootstrap.Config) error {
			mu.Lock()
			defer mu.Unlock()
			order = append(order, cfg.Setup.Group)
			if cfg.SelfBackend != (cfg.Setup.Group == "b") || cfg.Bootstrap != (tt.bootstrap && cfg.SelfBackend) {
				t.Errorf("%s of %q: SelfBackend %v, Bootstrap %v", tt.verb, cfg.Setup.Group, cfg.SelfBackend, cfg.Bootstrap)
			}
			if cfg.Setup.Group == tt.fails {
				return errors.New("fails")
			}
			return nil
		}
		err := r.verb(tt.verb)
		first, last := order[0], order[len(order)-1]
		if (err != nil) != (tt.fails != "") || tt.want[0] != "" && first != tt.want[0] || tt.want[1] != "" && last != tt.want[1] {
			t.Errorf("%s ran %q, %v, want %q", tt.verb, order, err, tt.want)
		}
		if tt.fails != "" && slices.Contains(order, "b") != (tt.fails == "b") {
			t.Errorf("%s ran %q although %q failed", tt.verb, order, tt.fails)
		}
	}
}

func TestDestroyAsksOnce(t *testing.T) {
	for _, tt := range []struct {
		verb   string
		names  []string
		yes    bool
		asked  string
		groups int
	}{
		{"destroy", nil, false, "a, b, c", 0},
		{"destroy", []string{"a", "b"}, true, "a, b", 2},
		{"destroy -auto-approve", nil, false, "", 3},
		{"destroy -auto-approve=0", nil, false, "a, b, c", 0},
		{"destroy", []string{"b"}, false, "[b] its own plan", 1}, // one group shows its plan first
	} {
		r := newRig(t)
		var questions []string
		r.cfg.Ask = func(question string) (bool, error) {
			questions = append(questions, question)
			return tt.yes, nil
		}
		r.run = func(cfg bootstrap.Config) error {
			if cfg.Ask != nil {
				_, err := cfg.Ask("its own plan")
				return err
			}
			return nil
		}
		err := r.verb(tt.verb, tt.names...)
		if errors.Is(err, approval.ErrDeclined) != (tt.groups == 0) || len(r.calls) != tt.groups {
			t.Errorf("%s %q: ran %q, %v", tt.verb, tt.names, r.calls, err)
		}
		if len(questions) > 1 || !strings.Contains(strings.Join(questions, ""), tt.asked) {
			t.Errorf("%s %q asked %q, want once, with %q", tt.verb, tt.names, questions, tt.asked)
		}
	}
}

// namesOnly is Hosts that can only evaluate a submission.
type namesOnly struct {
	bootstrap.Driver
	names func() []string
}

func (h namesOnly) Names(context.Context, string, string) ([]string, error) { return h.names(), nil }

func (h namesOnly) With(func(tfhosts.Event)) bootstrap.Driver { return h }

func TestDeploymentIsReadOnce(t *testing.T) {
	r := newRig(t)
	asked := 0
	r.cfg.Setup.PublishedNamesExpr, r.cfg.Deployment = "s: s.keep", `{"keep": []}`
	r.cfg.Driver = namesOnly{names: func() []string {
		asked++
		return []string{"a1"}
	}}
	r.run = func(cfg bootstrap.Config) error { return cfg.ReadDeployment(t.Context()) }
	if err := r.verb("plan"); err != nil || asked != 1 || len(r.calls) != 3 {
		t.Errorf("read %d times for %q, %v", asked, r.calls, err)
	}
}

func TestVerdictsInOneTable(t *testing.T) {
	r := newRig(t)
	var summaries []string
	r.cfg.Events = func(e tfhosts.Event) {
		if e.Kind == tfhosts.EventNotice {
			summaries = append(summaries, e.Group+" "+e.Message)
		}
	}
	r.run = func(cfg bootstrap.Config) error {
		node := cfg.Setup.Group + "1"
		cfg.Verdicts(map[string]tfhosts.Verdict{node: {Node: node, Status: tfhosts.Deployed}})
		_, _ = fmt.Fprintf(cfg.Stderr, "Creating\n") // a buffer
		return nil
	}
	if err := r.verb("apply"); err != nil {
		t.Fatal(err)
	}
	want := []string{"a exit 0: 1 deployed", "b exit 0: 1 deployed", "c exit 0: 1 deployed"}
	if diff := cmp.Diff(want, summaries); diff != "" {
		t.Errorf("summaries (-want +got):\n%s", diff)
	}
	stderr := r.stderr.String()
	if strings.Count(stderr, "GROUP") != 1 || !strings.Contains(stderr, "[b] Creating\n") || !regexp.MustCompile(`(?m)^c1 +deployed .* c$`).MatchString(stderr) {
		t.Errorf("printed:\n%s\nwant one table, and the group before each line", stderr)
	}
}
