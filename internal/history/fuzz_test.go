package history

import (
	"encoding/json"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func FuzzParse(f *testing.F) {
	f.Add("history a - 1700000000 " + path("old") + " " + path("new") + ` {"who":"ann","commit":"` + strings.Repeat("a", 40) + "\"}\nhistory a deployed\n")
	f.Add(`history a - 1 --store .#other {"commit":"--output=x","tree":"HEAD","identity":"/nix/store/` + strings.Repeat("e", 32) + `-x","who":"\u001b"}`)
	f.Fuzz(func(t *testing.T, output string) {
		for _, e := range Parse(output) {
			for _, path := range []string{e.System, e.Before, e.Identity} {
				if path != "" && !nix.IsStorePath(path) {
					t.Errorf("Nix would get %q", path)
				}
			}
			if strings.Trim(e.Commit+e.Tree, "0123456789abcdef") != "" {
				t.Errorf("Git would get %q and %q", e.Commit, e.Tree)
			}
			if text := e.Who + e.State + e.Link + string(e.Verdict); text != tfhosts.Printable(text) {
				t.Errorf("the terminal would get %q", text)
			}
			if _, err := json.Marshal(e); err != nil {
				t.Error(err)
			}
		}
	})
}
