package runner

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/install"
)

// A disk whose content is unknown counts as one with data.
func TestOnlyDataOnAWipedDiskStopsAnInstallation(t *testing.T) {
	h := host.New(host.Config{Settings: tfhosts.NodeSettings{Install: &tfhosts.Install{}}})
	for _, wiped := range []bool{false, true} {
		_, refusal := checkDisks(h, tfhosts.InstallConsent{}, install.Disks{All: []install.Disk{{Wiped: wiped}}})
		if (refusal != nil) != wiped {
			t.Errorf("wiped: %v, but the refusal is %v", wiped, refusal)
		}
	}
}
