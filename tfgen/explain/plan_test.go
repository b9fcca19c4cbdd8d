package explain

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/tfgen"
)

func TestPlan(t *testing.T) {
	arguments := func(names ...string) (all []language.ModuleArgument) {
		for _, name := range names {
			all = append(all, language.ModuleArgument{Name: name})
		}
		return all
	}
	p, err := language.Parse([]language.Source{{Name: "a", Text: []byte(`circuit "web" {
  hosts = { web1 = "192.0.2.1", web2 = "192.0.2.2" }
  step "config" {
    notify = ["reload"]
    file { path = "/a" }
  }
  step "run" {
    for_each = ["x", "y"]
    notify   = ["reload"]
    command { command = item.key }
  }
  step "port" {
    ufw { rule = "allow" }
  }
  handler "reload" {
    service { name = "nginx" }
  }
}`)}}, language.Modules{
		Steps: []language.Module{
			{Name: "file", Resource: "conn3x_file", Arguments: arguments("path", "on_remove")},
			{Name: "command", Resource: "conn3x_command", Arguments: arguments("command", "triggers")},
			{Name: "ufw", Resource: "conn3x_ufw_rule", Arguments: arguments("rule")},
		},
		Handlers: []language.Module{{Name: "service", Resource: "conn3x_service_action", Arguments: arguments("name")}},
	})
	if err != nil {
		t.Fatal(err)
	}
	type values = map[string]any
	change := func(resource, key, action string, before, after values, more ...func(*tofu.Change)) tofu.Change {
		c := tofu.Change{Address: resource + `["` + key + `"]`, Resource: resource, Key: key, Action: action, Before: before, After: after, Unknown: values{}, Secret: values{}}
		for _, m := range more {
			m(&c)
		}
		return c
	}
	unknown := func(names ...string) func(*tofu.Change) {
		return func(c *tofu.Change) {
			for _, name := range names {
				c.Unknown[name] = true
			}
		}
	}
	secret := func(name string) func(*tofu.Change) { return func(c *tofu.Change) { c.Secret[name] = true } }
	was := func(address string) func(*tofu.Change) { return func(c *tofu.Change) { c.Was = address } }
	because := func(reason string) func(*tofu.Change) { return func(c *tofu.Change) { c.Reason = reason } }
	imported := func(c *tofu.Change) { c.Imported = true }
	const file, command, port, handler = "conn3x_file.web__config", "conn3x_command.web__run", "conn3x_ufw_rule.web__port", "conn3x_service_action.web__reload"
	reload := values{"name": "nginx", "action": "reload"}

	for name, tt := range map[string]struct {
		planned []tofu.Change
		drift   []tofu.Change
		want    string
	}{
		"nothing changes": {planned: []tofu.Change{change(file, "web1", "", values{"path": "/a"}, values{"path": "/a"}), change(handler, "web1", "", reload, reload)}},
		"the order of the circuit, not of the plan": {planned: []tofu.Change{
			change(handler, "web1", "create", nil, reload, unknown("triggers")),
			change(port, "web1", "create", nil, values{"rule": "allow", "id": "192.0.2.1:ufw:allow in from any to any port 80"}, unknown("revision")),
			change(command, "web1/x", "create", nil, values{"command": "one\ntwo"}, unknown("revision")),
			change(file, "web1", "create", nil, values{"path": "/a"}, unknown("revision")),
		}, want: `
circuit web
  web1
    + config: file /a
    + run/x: command one …
    + port: ufw allow in from any to any port 80
  ! handler reload on web1: reload nginx, because of config, run/x
`},
		"an import": {
			planned: []tofu.Change{
				change(file, "web1", "", values{"path": "/a"}, values{"path": "/a"}, imported),
				change(file, "web2", "update", values{"path": "/a", "mode": "0600"}, values{"path": "/a", "mode": "0644"}, unknown("revision"), imported),
			},
			want: `
circuit web
  web1
    → config: file /a (imported)
  web2
    ~ config: file /a (imported)
        mode: "0600" → "0644"
`,
		},
		"a text that was changed on the host": {
			planned: []tofu.Change{
				change(file, "web2", "update", values{"path": "/a", "content": "a\nb\n", "sha256": "1"}, values{"path": "/a", "content": "a\nc\n", "sha256": "2"}, unknown("revision")),
				change(handler, "web2", "replace", reload, reload, unknown("triggers")),
			},
			drift: []tofu.Change{change(file, "web2", "update", values{"sha256": "0"}, values{"sha256": "1"})},
			want: `
circuit web
  web2
    ~ config: file /a (changed on the host since the last apply)
        content:
          @@ -1,2 +1,2 @@
           a
          -b
          +c
  ! handler reload on web2: reload nginx, because of config
`,
		},
		"a command that failed": {
			planned: []tofu.Change{change(command, "web1/x", "update", values{"command": "x", "triggers": "1"}, values{"command": "x", "triggers": "2"}, unknown("revision"))},
			drift:   []tofu.Change{change(command, "web1/x", "update", values{"revision": "1"}, values{"revision": "2"})},
			want: `
circuit web
  web1
    ~ run/x: command x
        triggers: "1" → "2"
`,
		},
		"secrets": {planned: []tofu.Change{
			change(file, "web1", "update", values{"path": "/a", "content": "old-secret"}, values{"path": "/a", "content": "new-secret"}, secret("content"), unknown("revision")),
			change(file, "web2", "update", values{"path": "/a", "content_hmac": "hmac-sha256:1:2"}, values{"path": "/a"}, unknown("revision", "content_hmac")),
			change(command, "web1/x", "update", values{"command": "a old-secret"}, values{"command": "a new-secret"}, secret("command"), unknown("revision")),
		}, want: `
circuit web
  web1
    ~ config: file /a
        content: sensitive, changed
    ~ run/x: command
        command: sensitive, changed
  web2
    ~ config: file /a
        content: secret, changed
`},
		"what only repeats another change, or is known after the apply": {planned: []tofu.Change{
			change(command, "web1/x", "update", values{"command": "x", "triggers": values{"a": "1"}, "stdout": ""}, values{"command": "x", "triggers": values{}}, unknown("revision", "triggers", "stdout")),
			change(command, "web1/y", "update", values{"command": "y", "current": "y", "satisfied": false}, values{"command": "z", "current": "z", "satisfied": true}, unknown("revision")),
		}, want: `
circuit web
  web1
    ~ run/x: command x
        triggers: {"a":"1"} → known after the apply
    ~ run/y: command z
        command: "y" → "z"
        satisfied: false → true
`},
		"names that are known after the apply": {planned: []tofu.Change{
			change(file, "web1", "create", nil, values{}, unknown("revision", "path")),
			change(file, "web2", "replace", values{"path": "/a"}, values{}, unknown("revision", "path")),
			change(port, "web1", "create", nil, values{"rule": "allow"}, unknown("revision", "id", "key")),
			change(handler, "web1", "create", nil, values{"action": "reload"}, unknown("triggers", "name")),
		}, want: `
circuit web
  web1
    + config: file (path known after the apply)
    + port: ufw
  web2
    -/+ config: file (path known after the apply)
        path: "/a" → known after the apply
  ! handler reload on web1: reload a unit (name known after the apply), because of config
`},
		"what changes nothing on the host": {planned: []tofu.Change{
			change(file, "web1", "update", values{"path": "/a", "on_remove": "forget", "ssh": values{"user": "a", "port": nil}}, values{"path": "/a", "on_remove": "delete", "ssh": values{"user": "b", "port": nil}}),
			change(handler, "web1", "update", reload, values{"name": "nginx", "action": "restart"}),
		}, want: `
circuit web
  web1
    ~ config: file /a (recorded only, nothing on the host changes)
        on_remove: "forget" → "delete"
        ssh.user: "a" → "b"
  ~ handler reload on web1: does not run
`},
		"what goes, and what moved": {planned: []tofu.Change{
			change(file, "web1", "delete", values{"path": "/a", "on_remove": "delete"}, nil),
			change(command, "web1/x", "delete", values{"command": "x"}, nil),
			change(command, "web1/y", "delete", values{"command": "y", "skipped": true}, nil),
			change(file, "web2", "", values{"path": "/a"}, values{"path": "/a"}, was(`conn3x_file.old__config["web2"]`)),
			change("conn3x_file.gone__step", "web1", "delete", values{"path": "/b", "on_remove": "restore"}, nil),
			change("terraform_data.other", "", "delete", values{}, nil),
			change("conn3x_file.ordinary", "", "create", nil, values{"path": "/c"}), // is in no circuit, and never was
		}, want: `
circuit web
  web1
    - config: file /a, which is removed from the host
    - run/x: command x, whose effects stay on the host
    - run/y: command y
  web2
    → config: file /a (moved from conn3x_file.old__config["web2"])
no longer in a circuit
  - conn3x_file.gone__step["web1"], whose earlier content is restored
`},
		"a renamed step": {planned: []tofu.Change{
			change("conn3x_file.web__old", "web1", "delete", values{"path": "/a", "id": "1:/a", "on_remove": "delete"}, nil),
			change("conn3x_file.web__old", "web2", "delete", values{"path": "/a", "id": "2:/a", "on_remove": "delete"}, nil),
			change("conn3x_directory.web__other", "web1", "delete", values{"path": "/a", "id": "1:/a", "on_remove": "delete"}, nil),
			change(file, "web1", "create", nil, values{"path": "/a", "id": "1:/a"}, unknown("revision")),
			change(file, "web2", "create", nil, values{"path": "/a", "id": "2:/a", "skipped": true}),
		}, want: `
circuit web
  web1
    + config: file /a
  web2
    + config: file /a (skipped, because only_if is false)
no longer in a circuit
  - conn3x_file.web__old["web1"], which another step manages now
  - conn3x_file.web__old["web2"], which is removed from the host
  - conn3x_directory.web__other["web1"], which is removed from the host
`},
		"another path": {planned: []tofu.Change{
			change(file, "web1", "replace", values{"path": "/a", "id": "1:/a"}, values{"path": "/b", "id": "1:/b"}, unknown("revision")),
			change(file, "web2", "replace", values{"path": "/a", "id": "2:/a", "on_remove": "delete"}, values{"path": "/b", "id": "2:/b", "on_remove": "delete"}, unknown("revision")),
		}, want: `
circuit web
  web1
    -/+ config: file /b (replaces file /a, which stays on the host)
        path: "/a" → "/b"
  web2
    -/+ config: file /b (replaces file /a, which is removed from the host)
        path: "/a" → "/b"
`},
		"what was asked for": {planned: []tofu.Change{
			change(file, "web1", "replace", values{"path": "/a", "id": "1:/a"}, values{"path": "/a", "id": "1:/a"}, because("requested")),
			change(file, "web2", "replace", values{"path": "/a", "id": "2:/a"}, values{"path": "/a", "id": "2:/a"}, because("tainted")),
			change(handler, "web3", "replace", reload, reload, because("requested")),
		}, want: `
circuit web
  web1
    -/+ config: file /a (as requested)
  web2
    -/+ config: file /a (because it is marked as tainted)
  ! handler reload on web3: reload nginx, as requested
`},
		"a handler that an ended apply left": {planned: []tofu.Change{
			change(handler, "web1", "create", nil, reload),
			change(handler, "web2", "replace", reload, reload),
		}, want: `
circuit web
  ! handler reload on web1: reload nginx, because it is new, or did not finish last time
  ! handler reload on web2: reload nginx, because a step that notifies it has changed something since it last ran
`},
	} {
		t.Run(name, func(t *testing.T) {
			got := strings.Join(Plan([]tfgen.Module{{Program: p}}, &tofu.Planned{Others: tt.planned, Drift: tt.drift}, "conn3x_", false), "\n")
			if diff := cmp.Diff(strings.Trim(tt.want, "\n"), got); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

// TestChangeOfALongValue: two beginnings that look the same explain nothing.
func TestChangeOfALongValue(t *testing.T) {
	long := func(port string) string {
		return strings.Repeat("a && ", 40) + "open " + port + strings.Repeat(" && z", 40)
	}
	got := change(long("80"), long("81"))
	if !strings.Contains(got, "open 80 &&") || !strings.Contains(got, "open 81 &&") || len(got) > 200 {
		t.Errorf("got %s", got)
	}
	if got := change("a", "b"); got != `"a" → "b"` {
		t.Errorf("got %s", got)
	}
}

func TestWhetherACommandRuns(t *testing.T) {
	type values = map[string]any
	const isMet = "does not run: its condition is met, unless an earlier step changes that"
	met := values{"unless": "a", "satisfied": true}
	for _, row := range []struct {
		before, after, unknown values
		want                   string
	}{
		{values{"satisfied": true}, values{"triggers": 2}, nil, ""},
		{nil, values{"creates": "/a"}, nil, "does not run if its condition is met"},
		{met, values{"unless": "b"}, nil, "does not run if its condition is met"},
		{values{"unless": "a", "satisfied": false}, met, nil, ""},
		{met, values{"unless": "a", "command": "new"}, nil, isMet},
		{met, met, values{"stdin_hmac": true}, isMet + "; the new secret is not used"},
		{met, values{"unless": "a", "triggers": 2}, nil, isMet + "; the new triggers are not used"},
	} {
		if got := strings.Join(whetherItRuns(tofu.Change{Before: row.before, After: row.after, Unknown: row.unknown}), "; "); got != row.want {
			t.Errorf("%v: %q", row, got)
		}
	}
}
