//go:build record

package units

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// This plays the stories on real hosts, and writes their answers to testdata. It needs root, "tools/deps slow" and idle cores:
//
//	go test -tags record ./internal/units -run 'TestSlowRecord/.*/NAME' -parallel 8
func TestSlowRecord(t *testing.T) {
	for release, image := range map[string]fleettest.Image{"debian12": fleettest.Debian12, "debian13": fleettest.Plain} {
		t.Run(release, func(t *testing.T) {
			h := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Image: image}}}).Hosts[0]
			for _, y := range stories() {
				t.Run(y.name, func(t *testing.T) {
					t.Parallel()
					y.record(t, h, y.file(release))
				})
			}
		})
	}
}

// storyFunctions are the words of a story. Most services succeed only after fix.
const storyFunctions = `set +e; cd /run/systemd/system
start() { systemctl start UNIT; }
begin() { systemctl --no-block start UNIT; }
restart() { systemctl restart UNIT; }
reload() { systemctl reload UNIT; }
reset() { systemctl reset-failed UNIT; }
fix() { touch /run/UNIT; }
damage() { rm /run/UNIT; }
await() { until systemctl show --property="${1%=*}" UNIT | grep -qx "$1"; do sleep 0.4; done; }
want() { printf '[Unit]\nWants=UNIT.service\n' >UNIT.target; systemctl start --job-mode=ignore-dependencies UNIT.target; }
timer() { printf '[Timer]\nAccuracySec=1ms\nOnActiveSec=%s\n' "$1" >UNIT.timer; systemctl start UNIT.timer; }
other() { printf '%s\n' "$1" >UNIT-other.service; [ -n "${2-}" ] || printf '[Unit]\nWants=UNIT-other.service\n' >>UNIT.service; }
`

func (y story) record(t *testing.T, h *fleettest.Host, file string) {
	run := func(script string) (string, error) {
		own := strings.ReplaceAll(storyFunctions+script, "UNIT", y.unit())
		return h.Shell(context.WithoutCancel(t.Context()), remote.LineFunctions+Functions+own)
	}
	defer func() { _, _ = run("systemctl stop 'UNIT*'") }() // it would take the processor from later stories
	commands := []string{y.before, y.change}
	if y.service != "" {
		commands[0] = "cat >UNIT.service <<'END'\n[Unit]\nStartLimitIntervalSec=0\n[Service]\n" + strings.ReplaceAll(y.service, "; ", "\n") + "\nEND\n" + y.before
	}
	var answers []string
	y.tell(t, y.has("step"), func(q Question) (string, error) {
		script := "set -- '" + strings.Join(q.Args(), "' '") + "'\n"
		if n := len(answers); n < len(commands) {
			script += "{ :\n" + commands[n] + "\n} >/dev/null 2>&1\n"
		}
		if y.has("blind") {
			script += "journalctl() { :; }\n"
		}
		answer, err := run(script + `[ -z "$5" ] || begin; [ -z "$6" ] || reload
			among UNIT.service "$3" && asked=$3 || asked="UNIT.service $3"
			sample_until "$1" "$2"; print_units "$asked" UNIT.service watch`)
		answers = append(answers, answer)
		return answer, err
	})
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(strings.Join(answers, separator)), 0o644)); err != nil {
		t.Fatal(err)
	}
}
