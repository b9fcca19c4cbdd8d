package units

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// The log of a unit ends with the reason of its failure, and has nothing from an earlier start. The journal is late, as on a
// busy host.
func TestUnitLogOnEachHost(t *testing.T) {
	for _, cfg := range []fleettest.HostConfig{{Name: "trixie"}, {Name: "bookworm", Image: fleettest.Debian12}} {
		t.Run(cfg.Name, func(t *testing.T) {
			t.Parallel()
			h := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{cfg}}).Hosts[0]
			out, err := h.Shell(t.Context(), LogFunction+`
cat >'/run/systemd/system/odd\x2dname@.service' <<'E'
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'for i in $(cat /run/lines); do echo "line $i"; done; sleep 0.3; exit 1'
E
for lines in "1 2 3 4 5 6 7 8 9 10 11 12" "13"; do
	echo "$lines" >/run/lines
	journald=$(systemctl show --property=MainPID --value systemd-journald)
	kill -STOP "$journald"
	if systemctl start 'odd\x2dname@a.service'; then exit 1; fi
	(sleep 1; kill -CONT "$journald") &
	unit_log 'odd\x2dname@a.service'
	echo
done
systemd-run --quiet --unit=again --property=Restart=always sh -c 'if mkdir /run/once 2>/dev/null; then echo boom; sleep 0.3; exit 3; fi; sleep 999'
until [ "$(systemctl show -P NRestarts again) $(systemctl is-active again)" = "1 active" ]; do sleep 0.1; done
unit_log again.service`)
			if err != nil {
				t.Fatal(err)
			}
			first, second, _ := strings.Cut(out, "\n\n")
			if !strings.Contains(out, "again.service: boom") {
				t.Errorf("the log of a restarted service lacks its crash:\n%s", out)
			}
			if !strings.Contains(first, `odd\x2dname@a.service: line 12`) || !strings.Contains(first, "Failed with result") || strings.Count(first, "\n") != 9 {
				t.Errorf("the log is not the last ten lines:\n%s", first)
			}
			if !strings.Contains(second, "line 13") || !strings.Contains(second, "Failed with result") || strings.Contains(second, "line 12") {
				t.Errorf("the log is not that of the second start:\n%s", second)
			}
		})
	}
}
