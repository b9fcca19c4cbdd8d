package doctor

import (
	"strings"
	"testing"
)

func FuzzFactsOfAHost(f *testing.F) {
	f.Add("now 1700000000\nnixos yes\nos NixOS\ndaemon 2.31\ninit systemd\nsystem degraded\nfailed a.service\nstore 1000\nboot 1000\nend yes\n")
	f.Add("now 9223372036854775807\nos a\rb\nstore 9223372036854775807\nboot -5\nend yes\n")
	f.Fuzz(func(t *testing.T, answer string) {
		facts, err := parseFacts(answer)
		if err != nil {
			return
		}
		r := &run{}
		node{subject: subject{run: r}}.judge(facts)
		for _, result := range r.results {
			if strings.ContainsAny(result.Message+result.Hint, "\r\n") {
				t.Errorf("the host has added a line to the report: %+v", result)
			}
		}
	})
}
