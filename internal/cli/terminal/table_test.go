package terminal

import (
	"strings"
	"testing"
)

func TestRemarkOfOneRowDoesNotWidenItsColumn(t *testing.T) {
	t.Parallel()
	var b strings.Builder
	rows := [][]cell{cells("", "web1", "1 → 2", "2 changed"), cells("", "db", "keeps the system that a rollback has restored")}
	if err := (Tables{}).write(&b, rows); err != nil {
		t.Fatal(err)
	}
	if want := "web1   1 → 2   2 changed\ndb     keeps the system that a rollback has restored\n"; b.String() != want {
		t.Errorf("got\n%swant\n%s", &b, want)
	}
}

func TestCutKeepsWholeItemsOfAList(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		text  string
		width int
		want  string
	}{
		{"nginx, openssl", 14, "nginx, openssl"},
		{"nginx, openssl", 13, "nginx, …"},
		{"nginx, openssl", 2, "…"},
		{"26.05 → 26.11, after its machine", 10, "26.05 → 2…"},
		{"unchanged", 5, "unch…"},
	} {
		if got := cut(c.text, c.width); got != c.want {
			t.Errorf("cut(%q, %d) = %q, want %q", c.text, c.width, got, c.want)
		}
	}
}
