package steps

import (
	"fmt"
	"regexp"
	"strings"
)

func hostnameType() *Type {
	return &Type{
		Name: "hostname", single: true,
		Doc: "The name of the host. The step changes it immediately and permanently, but does not change /etc/hosts. When you remove the step, the name stays.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Required: true, check: checkHostname, Doc: `The name, with or without a domain: "web1" or "web1.example.org".`},
			{Name: "running", Type: String, Computed: true, Doc: "The current name of the host."},
		},
		paths: func(Values) []string { return []string{"/etc/hostname"} },
		predict: func(s *Step, computed Values) error {
			computed["running"] = s.Args["name"]
			return nil
		},

		compared: []string{"name"},
		want: func(s *Step) (Wanted, error) {
			return Wanted{Values: Values{"name": s.Args["name"], "running": s.Args["name"]}}, nil
		},
		observe: together(`uname -n || unreadable "uname failed"
content /etc/hostname f
`, func(_ *Step, out string) Reading {
			running, file, _ := strings.Cut(out, "\n")
			text, err := parseContent(file, maxSettings)
			name, _, _ := strings.Cut(string(text), "\n")
			return Reading{Exists: true, Values: Values{"name": strings.TrimSpace(name), "running": running}, Err: err}
		}),
		change: func(s *Step, _ Plan) change {
			return change{script: changeHostname, args: []string{s.Args.Text("name")}}
		},
	}
}

func checkHostname(v any) string {
	name := v.(string)
	if len(name) > 64 || !regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?)*$`).MatchString(name) {
		return fmt.Sprintf("%q is not a host name; use up to 64 letters, digits and dashes, with dots between the parts", name)
	}
	return ""
}

var changeHostname = loadScript("hostname/change.sh")
