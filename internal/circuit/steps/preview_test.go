package steps

import (
	"fmt"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

func TestPreviewShowsOnlyPublicTextOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		rows := []struct {
			prepare string
			shown   bool
		}{
			{":", true},
			{"chmod 711 a", true},
			{"chown daemon a/b a/b/f", true},
			{"chmod 640 a/b/f", false},
			{"chmod 604 a/b/f", false},
			{"chmod 750 a/b", false},
			{"chmod 705 a", false},
			{"mkdir -m 700 c; mv a/b/f c; ln -s ../../c/f a/b/f", false},
			{"mkdir -m 700 c; mv a/b c; ln -s ../c/b a/b", false},
			{`printf '\0' >>a/b/f`, false},
		}
		var all []*Step
		prepare := "umask 022\n"
		for i, row := range rows {
			dir := fmt.Sprint("/srv/preview/", i)
			prepare += "mkdir -p " + dir + "/a/b; cd " + dir + "; echo old >a/b/f; " + row.prepare + "\n"
			all = append(all, newStep(t, "file", Values{"path": dir + "/a/b/f", "content": "new\n", "follow": true}))
		}
		b.shell(prepare)
		h := b.shared.connect("root", remote.Become{})
		defer h.Close()
		previews, err := h.Preview(t.Context(), all)
		if err != nil || h.Trips() != 1 {
			t.Fatalf("%d round trips, %v", h.Trips(), err)
		}
		for i, p := range previews {
			if len(p.Changes) != 1 || (p.Changes[0].Before == "old\n") != rows[i].shown {
				t.Errorf("after %q: %+v, want the text to be shown: %t", rows[i].prepare, p, rows[i].shown)
			}
		}
	})
}
