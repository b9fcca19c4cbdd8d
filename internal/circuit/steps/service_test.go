package steps

import (
	"path/filepath"
	"strings"
	"testing"
)

// The process of a unit with RemainAfterExit ends right after the start. Without settle, that is not looked at.
func TestProcessEndsWhileItsUnitStays(t *testing.T) {
	for _, row := range []struct{ settle, first, second, says string }{
		{"0", "ActiveState=active\nMainPID=7", "ActiveState=active\nMainPID=0", ""},
		{"0", "ActiveState=activating\nMainPID=7", "ActiveState=active\nMainPID=8", ""},
		{"1", "MainPID=7\nActiveState=active", "MainPID=0\nActiveState=active", ""},
		{"1", "MainPID=7\nActiveState=active", "MainPID=0\nActiveState=inactive", "did not stay up"},
		{"1", "MainPID=7\nActiveState=active", "MainPID=8\nActiveState=active", "did not stay up"},
	} {
		seen := filepath.Join(t.TempDir(), "seen")
		text := preamble + "systemctl() { if [ -e " + seen + " ]; then printf '%s\n' " + quote(row.second) + "; else printf '%s\n' " + quote(row.first) + "; : >" + seen + "; fi; }\n" +
			"journalctl() { :; }\nsleep() { :; }\nset -- x.service " + row.settle + "\n" + unitFunctions + "rm -f " + seen + "\nsettled\n"
		res, err := runHere(t.Context(), script{text: text}, []string{"/bin/sh"})
		if err != nil || (res.Code == 0) != (row.says == "") || !strings.Contains(string(res.Stderr), row.says) {
			t.Errorf("%+v: %v, exit code %d: %s", row, err, res.Code, res.Stderr)
		}
	}
}

// Targets, slices and devices have no Result. They are up if they are active.
func TestUnitsSettle(t *testing.T) {
	for _, row := range []struct{ shows, says string }{
		{"ActiveState=active", ""},
		{"ActiveState=active\nMainPID=7\nNRestarts=0\nResult=success", ""},
		{"ActiveState=inactive\nMainPID=0\nNRestarts=0\nResult=exit-code", "the unit failed"},
		{"ActiveState=failed", "the unit failed"},
	} {
		text := preamble + "systemctl() { printf '%s\\n' " + quote(row.shows) + "; }\njournalctl() { :; }\nset -- x.target 0\n" + unitFunctions + "settled\n"
		res, err := runHere(t.Context(), script{text: text}, []string{"/bin/sh"})
		if err != nil || (res.Code == 0) != (row.says == "") || !strings.Contains(string(res.Stderr), row.says) {
			t.Errorf("%q: %v, exit code %d: %s", row.shows, err, res.Code, res.Stderr)
		}
	}
}
