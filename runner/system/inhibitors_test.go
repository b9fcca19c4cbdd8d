package system

import (
	"strings"
	"testing"
)

func TestChangedInhibitors(t *testing.T) {
	for _, row := range []struct{ running, next, want string }{
		{`{"dbus": "dbus", "init": "1"}`, `{"dbus": "broker", "init": "1"}`, "dbus"},
		{`{"gone": "1"}`, `{"dbus": "broker"}`, ""},
		{"", `{"dbus": "broker"}`, ""},
		{"dbus dbus", "dbus broker\n", InhibitorsFile},
		{"dbus dbus", "dbus dbus\n", ""},
	} {
		if got := strings.Join(ChangedInhibitors(row.running, row.next), " "); got != row.want {
			t.Errorf("ChangedInhibitors(%q, %q) = %q, want %q", row.running, row.next, got, row.want)
		}
	}
}
