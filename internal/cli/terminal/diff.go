package terminal

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Diff returns the lines that describe what a deploy changes: a summary, then the packages,
// changed ones first.
func Diff(d *tfhosts.Diff) []string {
	switch {
	case d.Unavailable != "":
		return []string{"  cannot list the changed packages: " + d.Unavailable}
	case d.Old == d.New:
		return []string{"  the same system"}
	}
	lines := []string{fmt.Sprintf("  %d changed, %d added, %d removed, %d rebuilt; %s to %s",
		len(d.Changed), len(d.Added), len(d.Removed), d.Rebuilt, nix.SizeDelta(d.SizeDelta), humanize.IBytes(uint64(max(d.NewSize, 0))))}
	for _, c := range d.Changed {
		lines = append(lines, packageLine("~", c, versions(c.Old)+" → "+versions(c.New)))
	}
	for _, c := range d.Added {
		lines = append(lines, packageLine("+", c, versions(c.New)))
	}
	for _, c := range d.Removed {
		lines = append(lines, packageLine("-", c, versions(c.Old)))
	}
	if len(d.Files) > 0 {
		lines = append(lines, "  units and files: "+strings.Join(d.Files, ", "))
	}
	return lines
}

func packageLine(sign string, c tfhosts.PackageChange, version string) string {
	line := "  " + sign + " " + c.Name
	if len(c.Old)+len(c.New) > 0 {
		line += ": " + version
	}
	return line + ", " + nix.SizeDelta(c.SizeDelta)
}

func versions(list []string) string {
	if len(list) == 0 {
		return "none"
	}
	return strings.Join(list, ", ")
}
