package steps

import (
	"maps"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// States that older versions wrote have the names and values of today.
func TestUpgradeOfOldNames(t *testing.T) {
	for _, row := range []struct {
		kind      string
		old, want map[string]any
	}{
		{
			"service",
			map[string]any{"name": "a", "state": "running", "on_remove": "remove", "active_state": "active", "unit_file_state": "enabled-runtime"},
			map[string]any{"name": "a", "state": "started", "on_remove": "delete", "running": true, "is_enabled": true, "is_masked": false, "unit_file_state": "enabled-runtime"},
		},
		{"service", map[string]any{"name": "a", "state": "stopped", "running": false}, map[string]any{"name": "a", "state": "stopped", "running": false}},
		{"sysctl", map[string]any{"key": "vm.swappiness", "value": "1"}, map[string]any{"name": "vm.swappiness", "value": "1"}},
		{
			"ufw_rule",
			map[string]any{"rule": "allow", "proto": "tcp", "to_port": "80,443", "from": "any"},
			map[string]any{"action": "allow", "port": "80,443/tcp", "from": "any"},
		},
		{"ufw_rule", map[string]any{"rule": "deny", "proto": "any", "to_port": "80"}, map[string]any{"action": "deny", "port": "80"}},
		{"ufw_rule", map[string]any{"rule": "deny", "proto": "esp", "to_port": nil}, map[string]any{"action": "deny", "proto": "esp"}},
		{"service_action", map[string]any{"name": "a"}, map[string]any{"name": "a", "revision": "0000000000000000"}},
		{"service_action", map[string]any{"revision": "0123456789abcdef"}, map[string]any{"revision": "0123456789abcdef"}},
	} {
		kind, err := Lookup(row.kind)
		if err != nil {
			t.Fatal(err)
		}
		got := maps.Clone(row.old)
		for range 2 { // an upgraded state can be upgraded again
			kind.Upgrade(got)
			for _, a := range kind.Attributes { // every upgrade adds the defaults
				if _, wanted := row.want[a.Name]; !wanted && a.Default != nil && got[a.Name] == a.Default {
					delete(got, a.Name)
				}
			}
			if diff := cmp.Diff(row.want, got); diff != "" {
				t.Errorf("%s of %v (-want +got)\n%s", row.kind, row.old, diff)
			}
		}
	}
}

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
