package fleettest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
)

// systemProfile is what a NixOS container boots, because it has no boot loader.
const systemProfile = "/nix/var/nix/profiles/system"

// makeSystemImages creates the images of the hosts that boot a NixOS system, one for each system.
// They are removed with the fleet.
func (f *Fleet) makeSystemImages(ctx context.Context) error {
	made := make(map[string]image)
	for i, hc := range f.cfg.Hosts {
		if hc.System == "" {
			continue
		}
		img, ok := made[hc.System]
		if !ok {
			img.layer = filepath.Join(f.dir, fmt.Sprintf("system.%d", i+1)) // no host can have this name
			if err := makeSystemImage(ctx, img.layer, hc.System); err != nil {
				return fmt.Errorf("making the root of host %q: %w", hc.Name, err)
			}
			made[hc.System] = img
		}
		f.images[i] = img
	}
	return nil
}

// makeSystemImage creates a root that contains only the closure of a system, and a profile that
// leads to the system.
func makeSystemImage(ctx context.Context, dir, system string) error {
	profile := filepath.Join(dir, systemProfile)
	for _, d := range []string{"usr", systemProfile + "/.."} { // systemd-nspawn refuses a root without /usr
		if err := os.MkdirAll(filepath.Join(dir, d), 0o755); err != nil {
			return err
		}
	}
	if _, err := nix(ctx, "nix", "copy", "--no-check-sigs", "--to", "local?root="+dir, system); err != nil {
		return err
	}
	if err := os.Symlink(system, profile+"-1-link"); err != nil {
		return err
	}
	return os.Symlink("system-1-link", profile)
}
