package language

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Whoever adds a setting to the ssh block has to say how a node gets it.
func TestNodesHaveEachSSHSetting(t *testing.T) {
	for _, setting := range SSHSettings() {
		if setting != "host_key" && tfhosts.NodeWay(setting) == "" {
			t.Errorf("no hint says how a node gets %s", setting)
		}
	}
}
