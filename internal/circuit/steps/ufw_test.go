package steps

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

// ufwShapes returns rules of all kinds.
func ufwShapes() map[string]Values {
	return map[string]Values{
		"port":             {"action": "allow", "port": "8080"},
		"port and proto":   {"action": "allow", "port": "80/tcp"},
		"several ports":    {"action": "allow", "port": "6000:6010,443,90/tcp"},
		"limit":            {"action": "limit", "port": "2222/tcp"},
		"reject":           {"action": "reject", "port": "53/udp"},
		"outbound":         {"action": "deny", "direction": "out", "port": "25/tcp"},
		"network":          {"action": "allow", "from": "10.0.0.7/8", "from_port": "7,9", "port": "9/udp"},
		"address":          {"action": "deny", "from": "192.0.2.1/32", "to": "10.77.0.1"},
		"IPv6":             {"action": "allow", "from": "2001:DB8:0::1/64", "to": "::1", "port": "22/tcp"},
		"IPv6 network":     {"action": "deny", "from": "fe80::/10"},
		"interface":        {"action": "allow", "interface": "eth0"},
		"outbound on":      {"action": "reject", "direction": "out", "interface": "wg_0", "to": "198.51.100.0/24"},
		"log":              {"action": "deny", "port": "23/tcp", "log": "log"},
		"log all, comment": {"action": "allow", "port": "24", "log": "log-all", "comment": `a "b" $(c) ü`},
		"protocol":         {"action": "allow", "proto": "esp"},
		"only for IPv4":    {"action": "allow", "proto": "igmp"},
		"routed":           {"action": "allow", "route": true, "interface": "eth0", "out_interface": "eth1", "from": "10.0.0.0/8", "port": "443/tcp"},
		"routed, bare":     {"action": "reject", "route": true, "proto": "udp"},
		"routed, out":      {"action": "deny", "route": true, "out_interface": "eth1"},
		"prepended":        {"action": "deny", "from": "203.0.113.0/24", "prepend": true},
		"every field": {
			"action": "allow", "direction": "in", "from": "10.1.0.0/16", "from_port": "1024:65535", "to": "10.77.0.2", "port": "5432/tcp",
			"interface": "eth0", "route": false, "log": "log", "comment": "all of them", "prepend": true, "on_remove": "delete",
		},
	}
}

// An import finds the rule by the id of an instance.
func TestUFWRuleFromItsSubject(t *testing.T) {
	typ, err := Lookup("ufw_rule")
	if err != nil {
		t.Fatal(err)
	}
	for name, args := range ufwShapes() {
		subject := typ.Subject(args)
		parsed, err := typ.ParseSubject(subject)
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if got := typ.Subject(parsed); got != subject || ufwRuleOf(parsed) != ufwRuleOf(args) {
			t.Errorf("%s: ParseSubject(%q) = %v, of %q", name, subject, parsed, got)
		}
	}
	for _, subject := range []string{"ufw:", "ufw:allow from nowhere to any", "ufw:permit from any to any", "ufw:allow from any to any; reboot", "package:ufw"} {
		if args, err := typ.ParseSubject(subject); err == nil {
			t.Errorf("ParseSubject(%q) = %v, want an error", subject, args)
		}
	}
}

func TestInvalidUFWRules(t *testing.T) {
	typ, err := Lookup("ufw_rule")
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		wrong string
		args  Values
	}{
		{"action", Values{"port": "80"}},
		{"action", Values{"action": "drop"}},
		{"port", Values{"action": "allow", "port": "80,443"}},
		{"port", Values{"action": "allow", "port": "80/esp"}},
		{"port", Values{"action": "allow", "port": "80/"}},
		{"port", Values{"action": "allow", "port": "0"}},
		{"port", Values{"action": "allow", "port": "080"}},
		{"port", Values{"action": "allow", "port": "ssh"}},
		{"port", Values{"action": "allow", "port": "9:7/tcp"}},
		{"port", Values{"action": "allow", "port": "65536"}},
		{"proto", Values{"action": "allow", "port": "80", "proto": "tcp"}},
		{"from_port", Values{"action": "allow", "from_port": "1:5"}},
		{"from_port", Values{"action": "allow", "proto": "esp", "from_port": "80"}},
		{"from", Values{"action": "allow", "from": "web1"}},
		{"from", Values{"action": "allow", "from": "0.0.0.0/0"}},
		{"to", Values{"action": "allow", "from": "10.0.0.0/8", "to": "::1"}},
		{"interface", Values{"action": "allow", "interface": "eth0 out"}},
		{"out_interface", Values{"action": "allow", "out_interface": "eth1"}},
		{"direction", Values{"action": "allow", "route": true, "direction": "out"}},
		{"comment", Values{"action": "allow", "comment": "don't"}},
		{"comment", Values{"action": "allow", "comment": "a\nb"}},
	} {
		if err := typ.Check(row.args); len(err) != 1 || err[0].Attribute != row.wrong {
			t.Errorf("Check(%v) = %v, want a problem with %s", row.args, err, row.wrong)
		}
	}
	// Unknown values are accepted.
	if err := typ.Check(Values{"action": "allow", "proto": Unknown{}, "from_port": "80,443", "route": Unknown{}, "out_interface": "eth1"}); err != nil {
		t.Errorf("Check() with unknown values = %v", err)
	}
}

// community.general 5205, 9283: rules are "changed" in every run, mostly because of IPv6.
func TestSlowUFWRuleIsChangedForEver(t *testing.T) {
	t.Parallel()
	b := realHost(t, "ufw")
	all := func(when string, shapes map[string]Values) {
		t.Helper()
		for name, args := range shapes {
			s := newStep(t, "ufw_rule", args)
			res := b.Converge(t.Context(), s)
			if res.Outcome() != Changed {
				t.Errorf("%s, %s: came out %s: %v", name, when, res.Outcome(), res.Err)
				continue
			}
			run(t, b.Host, s, Converged)
		}
		for _, args := range shapes {
			s := newStep(t, "ufw_rule", args)
			run(t, b.Host, s, Converged)
			removed(t, b.Host, s)
		}
		if got := b.shell("cat /etc/ufw/user.rules /etc/ufw/user6.rules | grep tuple | grep -v ' 20:22 ' || :"); got != "" {
			t.Errorf("left %s: %s", when, got)
		}
	}
	shapes := ufwShapes()
	all("while it is off", shapes)

	twice(t, b.Host, newStep(t, "ufw_rule", Values{"action": "limit", "port": "20:22/tcp", "enable": true}))
	b.shell("ufw status | grep -qx 'Status: active'; nft list ruleset | grep -q ufw-user-input || iptables -nL ufw-user-input >/dev/null")
	maps.DeleteFunc(shapes, func(name string, _ Values) bool {
		return !slices.Contains([]string{"port", "outbound on", "IPv6", "log", "routed", "every field"}, name)
	})
	all("while it is on", shapes)
	twice(t, b.Host, newStep(t, "ufw_rule", Values{"action": "limit", "port": "20:22/tcp", "enable": false}))
	b.shell("ufw status | grep -qx 'Status: inactive'")

	// A rule needs its IPv4 and its IPv6 half.
	half := newStep(t, "ufw_rule", Values{"action": "allow", "port": "81"})
	twice(t, b.Host, half)
	b.shell("sed -i '/ any 81 /d' /etc/ufw/user6.rules")
	twice(t, b.Host, half)
	// Another rule for the same connections replaces the old one. So does another comment.
	twice(t, b.Host, newStep(t, "ufw_rule", Values{"action": "deny", "port": "81", "comment": "closed"}))
	run(t, b.Host, newStep(t, "ufw_rule", Values{"action": "deny", "port": "81"}), Converged)
	twice(t, b.Host, newStep(t, "ufw_rule", Values{"action": "deny", "port": "81", "comment": ""}))
	if got := b.shell("grep ' 81 ' /etc/ufw/user.rules | grep tuple"); got != "### tuple ### deny any 81 0.0.0.0/0 any 0.0.0.0/0 in" {
		t.Errorf("the rules of port 81: %s", got)
	}
	// The first matching rule counts, so prepend puts a new one first.
	twice(t, b.Host, newStep(t, "ufw_rule", Values{"action": "allow", "port": "82", "prepend": true}))
	if got := b.shell("grep tuple /etc/ufw/user.rules | head -n 1"); !strings.Contains(got, " 82 ") {
		t.Errorf("the first rule is %s", got)
	}
	twice(t, b.Host, newStep(t, "ufw_rule", Values{"action": "deny", "port": "82", "prepend": true}))
	twice(t, b.Host, newStep(t, "ufw_rule", Values{"action": "allow", "port": "82"}))
	// on_remove only removes a rule of the step itself.
	own := newStep(t, "ufw_rule", Values{"action": "allow", "port": "82", "on_remove": "delete"})
	own.Revision = "00000000000000fa"
	run(t, b.Host, own, Converged)
	other := newStep(t, "ufw_rule", own.Args)
	other.Revision = "00000000000000fb"
	if err := b.Remove(t.Context(), other); err == nil {
		t.Error("a rule was removed for another's revision")
	}
	if err := b.Remove(t.Context(), own); err != nil {
		t.Error(err)
	}
	if got := b.shell("grep -c ' 82 ' /etc/ufw/user.rules /etc/ufw/user6.rules || :"); strings.Contains(got, ":1") {
		t.Errorf("the rule is still there: %s", got)
	}
}

func TestUFWThatIsMissing(t *testing.T) {
	t.Parallel()
	b := realHost(t, "h1")
	s := newStep(t, "ufw_rule", Values{"action": "allow", "port": "80"})
	fails(t, b.Host, s, "ufw")
	removed(t, b.Host, s)
}

func TestSlowUFWRulesThatTheLoginCannotRead(t *testing.T) {
	t.Parallel()
	b := realHost(t, "ufw")
	fails(t, b.as("plain", remote.Become{}), newStep(t, "ufw_rule", Values{"action": "allow", "port": "80"}), "become")
}
