package steps

import (
	"regexp"
	"strings"
	"testing"
)

// endOfLook finds the word with which the function each separates the answers.
var endOfLook = regexp.MustCompile(`end\(\) \{ echo (\w+); \}`)

// No answer of a host crashes the reading, the plan or the change of any type.
func FuzzAnswerOfAHost(f *testing.F) {
	for _, seed := range []string{
		"", "-", "1", "r denied", "41ed/755/0/0/root/root", "l /target", "f\n644/0/0/2/1/root/root\n" + sumOf("a\n"), "0 2 0\na\n",
		"f c3NoLWVkMjU1MTkgQUFBQQo=\n/root/.ssh/authorized_keys", "apt\na amd64\np\t/a\tall\t1\tinstalled\tinstall", "apt\nf VVJJczogYQo=\n-",
		"a:x:1:1::/a:/bin/sh\na|1|a\nh$y$j9T$salt$hash", "LoadState=loaded\nActiveState=active", "4 allow tcp 22 0.0.0.0/0 any 0.0.0.0/0 in\n.",
		"f YT0xCg==\nv 1\no /etc/sysctl.conf 2", "debian\n\n13\nx86_64\n2\n4096\n10.0.0.1", "found " + anyCommit + " " + anyCommit,
		"state armed\ntrial a\nlink /a\t/b\nkeys [", "x ",
	} {
		f.Add(seed)
	}
	queries, ends := map[*Step]query{}, map[*Step]string{}
	for _, kind := range append(Types(), DataTypes()...) {
		for _, args := range scriptVariants(kind) {
			s := kind.New(kind.Defaults(withRequired(kind, args)))
			queries[s] = kind.observe([]*Step{s})
			if end := endOfLook.FindStringSubmatch(queries[s].script); end != nil {
				ends[s] = end[1] + "\n"
			}
		}
	}
	f.Fuzz(func(_ *testing.T, answer string) {
		facts := loginFacts(parseReport(answer))
		for s, q := range queries {
			_, _ = parseReceipts(answer, []*Step{s})
			readings, err := q.read(answer + "\n" + ends[s])
			if err != nil || s.Type.change == nil && s.Type.apply == nil {
				continue
			}
			s.items(facts, readings[0])
			_ = s.verifyRemoval(strings.ReplaceAll(answer, "\n", "\ntf-hosts:remains "), readings[0])
			want, err := s.Wanted()
			if err != nil {
				continue
			}
			if plan, err := s.Plan(want, readings[0]); err == nil && plan.Action != None && s.Type.change != nil {
				s.Type.change(s, plan)
			}
		}
	})
}
