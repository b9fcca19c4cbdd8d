package provider

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"

	"fediversity.eu/tf-hosts/internal/durable"
)

// The file name of a plugin starts with "terraform-provider-" and the name of the provider.
const (
	pluginPrefix = "terraform-provider-"
	pluginName   = "conn3x"
)

// IsPlugin reports whether argv0 is the name of the plugin.
func IsPlugin(argv0 string) bool {
	return strings.HasPrefix(filepath.Base(argv0), pluginPrefix+pluginName)
}

// Install copies an executable of this program into a filesystem mirror, where a bare OpenTofu finds it as the
// provider. It returns the path of the plugin, and the version that OpenTofu sees: the first three numbers of the
// program's version, or 0.0.1, because OpenTofu ignores pre-releases. After an error, the mirror is unchanged or
// has the complete plugin.
func Install(dir, executable, programVersion string) (plugin, version string, err error) {
	version = "0.0.1" // Go gives a commit without a tag the version 0.0.0, which OpenTofu does not accept
	if v := regexp.MustCompile(`^v?([0-9]+\.[0-9]+\.[0-9]+)`).FindStringSubmatch(programVersion); v != nil && v[1] != "0.0.0" {
		version = v[1]
	}
	folder := filepath.Join(dir, filepath.FromSlash(Source), version, runtime.GOOS+"_"+runtime.GOARCH)
	plugin = filepath.Join(folder, pluginPrefix+pluginName+"_v"+version)
	program, err := os.ReadFile(executable)
	if err != nil {
		return "", "", fmt.Errorf("installing the provider: %w", err)
	}
	if err := os.MkdirAll(folder, 0o755); err != nil {
		return "", "", fmt.Errorf("installing the provider: %w", err)
	}
	if err := durable.Replace(plugin, program, 0o755, "provider.install", nil); err != nil {
		return "", "", fmt.Errorf("installing the provider: %w", err)
	}
	return plugin, version, nil
}

// CLIConfig returns the block of OpenTofu's CLI configuration that uses the mirror for this provider, and nothing
// else.
func CLIConfig(dir string) string {
	return fmt.Sprintf(`provider_installation {
  filesystem_mirror {
    path    = %q
    include = [%q]
  }
  direct {
    exclude = [%q]
  }
}
`, dir, Source, Source)
}
