package provider

import (
	"os"
	"testing"
)

func TestInstallChoosesAVersionThatOpenTofuAccepts(t *testing.T) {
	for program, want := range map[string]string{
		"v1.2.3": "1.2.3", "0.1.0-4-gabcdef0": "0.1.0", "dev": "0.0.1", "v0.0.0-20261201120000-abcdef012345": "0.0.1",
	} {
		if _, got, err := Install(t.TempDir(), os.DevNull, program); got != want || err != nil {
			t.Errorf("version of %q = %q, %v, want %q", program, got, err, want)
		}
	}
}
