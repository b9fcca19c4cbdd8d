package steps

import (
	"errors"
	"testing"
)

func TestSlowFirewalldOnARealHost(t *testing.T) {
	t.Parallel()
	b := realHost(t, "firewalld")
	b.shell("systemctl start firewalld; firewall-cmd --state")
	var all []*Step
	for _, args := range []Values{
		{"port": "8080/tcp"},
		{"port": "60000-61000/udp", "zone": "internal"},
		{"service": "https", "zone": "public"},
		{"rich_rule": `rule family="ipv4" source address="192.0.2.0/24" port port="5432" protocol="tcp" accept`},
	} {
		s := newStep(t, "firewalld", args)
		s.Revision = "00000000000000f1"
		run(t, b.Host, s, Changed)
		all = append(all, s)
		parsed, err := s.Type.ParseSubject(s.Type.Subject(args))
		if err != nil || s.Type.Subject(parsed) != s.Type.Subject(args) {
			t.Errorf("ParseSubject(%q) = %v, %v", s.Type.Subject(args), parsed, err)
		}
	}
	// An entry has to be in both configurations.
	b.shell("firewall-cmd --quiet --reload; firewall-cmd --quiet --remove-port=8080/tcp")
	run(t, b.Host, all[0], Changed)
	for _, s := range all {
		run(t, b.Host, s, Converged)
		removed(t, b.Host, s)
	}
	// An entry that was there before stays, even if it was only in one configuration.
	for i, where := range []string{"", "--permanent"} {
		b.shell("for where in '' --permanent; do firewall-cmd --quiet $where --remove-service=ssh; done; firewall-cmd --quiet --add-service=ssh " + where)
		if i == 0 {
			b.shell("firewall-cmd --quiet --permanent --add-service=ssh")
		}
		s := newStep(t, "firewalld", Values{"service": "ssh", "on_remove": DeleteTarget})
		s.Revision = "00000000000000f2"
		run(t, b.Host, s, []Outcome{Converged, Changed}[i])
		if err := b.Remove(t.Context(), s); !errors.Is(err, ErrNotOurs) {
			t.Errorf("Remove() of an entry that existed before = %v", err)
		}
		b.shell("firewall-cmd --quiet --query-service=ssh && firewall-cmd --quiet --permanent --query-service=ssh")
	}
	fails(t, b.Host, newStep(t, "firewalld", Values{"service": "no-such-service"}), "no-such-service")
	b.shell("systemctl stop firewalld")
	fails(t, b.Host, newStep(t, "firewalld", Values{"port": "80/tcp"}), "is not running")
}

func TestInvalidFirewalldEntries(t *testing.T) {
	typ, err := Lookup("firewalld")
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		wrong string
		args  Values
	}{
		{"", Values{}},
		{"", Values{"port": "80/tcp", "service": "https"}},
		{"port", Values{"port": "80"}},
		{"port", Values{"port": "9-7/tcp"}},
		{"service", Values{"service": "a b"}},
		{"zone", Values{"service": "a", "zone": "--reload"}},
	} {
		if err := typ.Check(row.args); len(err) != 1 || err[0].Attribute != row.wrong {
			t.Errorf("Check(%v) = %v, want a problem with %q", row.args, err, row.wrong)
		}
	}
	if err := typ.Check(Values{"port": Unknown{}, "service": nil}); err != nil {
		t.Errorf("Check() with an unknown port = %v", err)
	}
}
