package terminal

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/extension"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestMarkdownOfAPlan(t *testing.T) {
	const hostile = "a|b\n![x](y)<i>"
	var text, html bytes.Buffer
	err := Markdown(&text, tfhosts.Plan{
		Nodes: []tfhosts.PlannedNode{
			{Name: "web", Diff: tfhosts.Diff{Old: "x-web-1", New: "x-web-2", Changed: []tfhosts.PackageChange{{Name: hostile, Old: []string{"1"}, New: []string{"2"}}}}},
			{Name: "db", BuildErr: errors.New("failed\n```\n# heading")},
			{Name: "old", Leaves: true},
		},
		Unchanged: []string{"same"}, Actions: map[string]string{`file.motd["a"]`: "update"},
	})
	if err := errors.Join(err, goldmark.New(goldmark.WithExtensions(extension.Table)).Convert(text.Bytes(), &html)); err != nil {
		t.Fatal(err)
	}
	for part, want := range map[string]int{
		"<table>": 3, "<td>web</td>\n<td>1 → 2</td>": 1, "<td>a|b ![x](y)&lt;i&gt;</td>": 2, "<td>file.motd[&quot;a&quot;]</td>\n<td>update</td>": 1,
		"<h": 1, "<img": 0, "<pre>": 1,
	} {
		if got := strings.Count(html.String(), part); got != want {
			t.Errorf("%q appears %d times, want %d:\n%s", part, got, want, &html)
		}
	}
}
