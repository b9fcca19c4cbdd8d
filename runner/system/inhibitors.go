package system

import (
	"encoding/json"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// InhibitorsFile is the file of a system that has its switch inhibitors, as a JSON object of strings.
const InhibitorsFile = "switch-inhibitors"

// ChangedInhibitors returns the sorted names of the inhibitors that forbid a switch between two systems: both have the name, with different
// values (switchable-system.nix in NixOS). The arguments are the texts of InhibitorsFile, or "". In another format, any difference counts.
func ChangedInhibitors(running, next string) []string {
	if running == "" || next == "" || slices.Equal(strings.Fields(running), strings.Fields(next)) {
		return nil
	}
	var before, after map[string]string
	if json.Unmarshal([]byte(running), &before) != nil || json.Unmarshal([]byte(next), &after) != nil {
		return []string{InhibitorsFile}
	}
	return slices.DeleteFunc(tfhosts.SortedNames(after), func(name string) bool {
		was, isInBoth := before[name]
		return !isInBoth || was == after[name]
	})
}
