package steps

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// The test is not parallel, because it counts the allocations of the whole process.
func TestSlowLargeAnswersNeedLittleMemory(t *testing.T) {
	const size = 5 << 20
	encoded := func(n int) string {
		return "f " + base64.StdEncoding.EncodeToString([]byte(strings.Repeat("a\n", n/2))) + "\n"
	}
	lines := strings.Repeat("a\n", size/2)
	read := func(s *Step) func(*Host) {
		return func(h *Host) { _, _ = h.readOnce(t.Context(), []*Step{s}) }
	}
	sample := func(name string, args Values) *Step {
		kind, err := Lookup(name)
		if err != nil {
			t.Fatal(err)
		}
		return kind.New(kind.Defaults(withRequired(kind, args)))
	}
	user := sample("user", Values{})
	key := encoded(maxContent)
	for name, row := range map[string]struct {
		ask            func(*Host)
		stdout, stderr string
	}{
		"lines":      {read(user), strings.Repeat("\n", size), ""},
		"fields":     {read(user), "f " + strings.Repeat(":", size), ""},
		"line":       {read(sample("line", Values{"line": "a"})), encoded(size), ""},
		"sysctl":     {read(sample("sysctl", Values{})), encoded(maxEncoded), ""},
		"timer":      {read(sample("timer", Values{})), encoded(maxEncoded) + "-\n", ""},
		"repository": {read(sample("repository", Values{})), "apt\n" + encoded(maxEncoded) + "-\n", ""},
		"keys":       {read(sample("authorized_key", Values{"exclusive": true})), key + "/a\n" + key + "/b\n", ""},
		"guard":      {func(h *Host) { _, _ = h.runGuard(t.Context(), "begin") }, lines, ""},
		"errors":     {func(h *Host) { _, _ = h.change(t.Context(), user, "create", change{}) }, "", lines},
	} {
		dir := t.TempDir()
		for file, text := range map[string]string{"out": row.stdout, "err": row.stderr} {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		h := NewHost(Config{})
		h.shell = []string{"/bin/sh", "-c", flood, dir}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		row.ask(h)
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; used < size || used > 12*size {
			t.Errorf("%s: the answer needed %d MiB", name, used>>20)
		}
	}
}

// flood is a host that fails the first section of a batch, and answers the second with the files in the directory $0.
const flood = `cd "$0"; cat <&3 >script
mark=$(sed -n 's/^printf .* \([A-Z2-7]\{26\}\) \$?$/\1/p' script | head -n 1)
printf '\n%s 1\n' "$mark"
cat out; cat err >&2
sed -n 's/^end() { echo \(.*\); }$/\1/p' script
printf '\n%s 0\n' "$mark" "$mark" "$mark"`
