package tfhosts

import (
	"strings"
	"testing"
)

func TestWhatMakesCausesDifferent(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		ofWeb1, ofWeb12 string
		isSame          bool
	}{
		{`connecting to "web1" (root@10.0.0.1:22): no answer within 15s`, `connecting to "web12" (ann@b.example:2222): no answer within 5s`, true},
		{"dial tcp [fd00::1]:22: refused", "dial tcp 10.0.0.12:22: refused", true},
		{"dial tcp: lookup a.example: no such host", "dial tcp: lookup b.example: no such host", true},
		{"rolled back to 0abcdfgh…-nixos-system-one-26.11", "rolled back to 1abcdfgh…-nixos-system-twelve-26.05", true},
		{"/nix/store/" + strings.Repeat("a", 32) + "-app: not found", "/nix/store/" + strings.Repeat("b", 32) + "-app: not found", true},
		{"2026/12/01 10:00:01 [emerg] 71#71: bind() failed", "2026/12/01 10:00:04 [emerg] 802#802: bind() failed", true},
		{"app[71]: only 1.5 MiB are free", "app[802]: only 12.0 MiB are free", true},
		{"GET http://a.example/up: status 500", "GET http://b.example/up: status 500", true},
		{"GET http://a.example/up: status 500", "GET http://b.example/up: status 404", false},
		{"web.service failed", "db.service failed", false},
		{"status=1/FAILURE", "status=2/FAILURE", false},
		{"dial tcp 10.0.0.1:22: refused", "dial tcp 10.0.0.12:22: no route to host", false},
	} {
		if a, b := CauseOf("web1", c.ofWeb1), CauseOf("web12", c.ofWeb12); (a == b) != c.isSame {
			t.Errorf("%q and %q: want the same cause: %v", a, b, c.isSame)
		}
	}
}
