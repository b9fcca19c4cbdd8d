package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestNewerVersionWarnsOnce(t *testing.T) {
	for claimed, want := range map[string]int{"99.0.0-rc1": 1, programVersion(): 0, "0.0.9": 0, "": 0, "newest": 0} {
		var stderr strings.Builder
		p := &program{log: terminal.NewPrinter(&stderr)}
		for _, host := range []string{"a", "b"} {
			p.warnOfNewerVersion(host, []tfhosts.HistoryEntry{{Origin: tfhosts.Origin{Version: claimed}}, {}})
		}
		p.log.Close()
		if got := strings.Count(stderr.String(), "warning"); got != want {
			t.Errorf("%q: %d warnings, want %d", claimed, got, want)
		}
	}
}
