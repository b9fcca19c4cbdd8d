package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestExecCode(t *testing.T) {
	code := func(n int) execResult { return execResult{Code: &n} }
	missing := execResult{}
	for name, row := range map[string]struct {
		results []execResult
		want    int
	}{
		"all are good":                       {[]execResult{code(0), code(0)}, 0},
		"the highest code counts":            {[]execResult{code(3), code(127), code(0)}, 127},
		"a node could not be asked":          {[]execResult{code(0), missing}, 6},
		"no node could be asked":             {[]execResult{missing, missing}, 6},
		"one failed, one could not be asked": {[]execResult{missing, code(1)}, 1},
	} {
		if got := execCode(row.results); got != row.want {
			t.Errorf("%s: execCode = %d, want %d", name, got, row.want)
		}
	}
}

func TestShellHint(t *testing.T) {
	if got := shellHint(127, []string{"cd /etc && ls"}).String(); !strings.Contains(got, "-- sh -c 'cd /etc && ls'") {
		t.Errorf("the hint has no command to paste: %q", got)
	}
	for _, argv := range [][]string{{"uptime"}, {"sh", "-c", "cd /etc && ls"}} {
		if got := shellHint(127, argv).String(); got != "" {
			t.Errorf("%q: unexpected hint %q", argv, got)
		}
	}
	if got := shellHint(tfhosts.ExitNodesFailed, []string{"cd /etc && ls"}).String(); got != "" {
		t.Errorf("the host does not answer: unexpected hint %q", got)
	}
}
