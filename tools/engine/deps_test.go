package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"fediversity.eu/tf-hosts/internal/tofu"
)

// quickGo takes the place of go in the first directory of PATH. Its "go build -o FILE" writes an empty file.
const quickGo = `#!/bin/sh
PATH=${PATH#*:}
case $1 in
build) while [ "$1" != -o ]; do shift; done; : >"$2" ;;
run) exec go run -exec "env HTTPS_PROXY=$PROXY NO_PROXY= no_proxy= PATH=${0%/*}" "$2" ;;
*) exec go "$@" ;;
esac
`

// Every download fails here. Package tofu tests the downloads that succeed.
func TestDepsBuildsOpenTofuOnlyIfItMust(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a program")
	}
	const built = "tofu/tofu-" + tofu.Pinned
	for name, row := range map[string]struct {
		onPath, variable string
		want             string // empty for a failure
		downloads        bool
	}{
		"on PATH":             {onPath: "1.12.0", want: "bin/tofu"},
		"too old":             {onPath: "1.11.9", want: built, downloads: true},
		"missing":             {want: built, downloads: true},
		"no download":         {variable: "TF_HOSTS_NO_DOWNLOAD=1", want: built},
		"wrong TF_HOSTS_TOFU": {onPath: "1.12.0", variable: "TF_HOSTS_TOFU=/nonexistent"},
	} {
		t.Run(name, func(t *testing.T) {
			var downloads atomic.Bool
			proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				downloads.Store(true)
				w.WriteHeader(http.StatusForbidden)
			}))
			defer proxy.Close()
			dir := t.TempDir()
			writeScript(t, dir+"/bin/go", quickGo)
			if row.onPath != "" {
				writeScript(t, dir+"/bin/tofu", fmt.Sprintf("#!/bin/sh\necho '{\"terraform_version\": %q}'\n", row.onPath))
			}
			cmd := exec.Command("../deps", "engine")
			cmd.Env = append(os.Environ(), "PATH="+dir+"/bin:"+os.Getenv("PATH"), "PROXY="+proxy.URL,
				"TF_HOSTS_CACHE="+dir, "TF_HOSTS_TOFU=", "TF_HOSTS_NO_DOWNLOAD=", row.variable)
			cmd.Stderr = t.Output()
			out, err := cmd.Output()
			if got := strings.TrimPrefix(strings.TrimSpace(string(out)), dir+"/"); got != row.want || (err != nil) != (row.want == "") {
				t.Errorf("path = %q, %v, want %q", got, err, row.want)
			}
			if _, err := os.Stat(filepath.Join(dir, built)); (err == nil) != (row.want == built) {
				t.Errorf("built = %v, want %v", err == nil, row.want == built)
			}
			if downloads.Load() != row.downloads {
				t.Errorf("tried a download = %v, want %v", downloads.Load(), row.downloads)
			}
		})
	}
}

func writeScript(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
}
