package steps

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// The process of a unit with RemainAfterExit ends right after the start. Without settle, that is not looked at.
func TestProcessEndsWhileItsUnitStays(t *testing.T) {
	for _, row := range []struct{ settle, first, second, says string }{
		{"0", "ActiveState=active\nMainPID=7", "ActiveState=active\nMainPID=0", ""},
		{"0", "ActiveState=activating\nMainPID=7", "ActiveState=active\nMainPID=8", ""},
		{"1", "MainPID=7\nActiveState=active", "MainPID=0\nActiveState=active", ""},
		{"1", "MainPID=7\nActiveState=active", "MainPID=0\nActiveState=inactive", "did not stay up"},
		{"1", "MainPID=7\nActiveState=active", "MainPID=8\nActiveState=active", "did not stay up"},
	} {
		seen := filepath.Join(t.TempDir(), "seen")
		text := preamble + "systemctl() { if [ -e " + seen + " ]; then printf '%s\n' " + quote(row.second) + "; else printf '%s\n' " + quote(row.first) + "; : >" + seen + "; fi; }\n" +
			"journalctl() { :; }\nsleep() { :; }\nset -- x.service " + row.settle + "\n" + unitFunctions + "rm -f " + seen + "\nstays_up\n"
		res, err := runHere(t.Context(), script{text: text}, []string{"/bin/sh"})
		if err != nil || (res.Code == 0) != (row.says == "") || !strings.Contains(string(res.Stderr), row.says) {
			t.Errorf("%+v: %v, exit code %d: %s", row, err, res.Code, res.Stderr)
		}
	}
}

// Targets, slices and devices have no Result. They are up if they are active.
func TestUnitsSettle(t *testing.T) {
	for _, row := range []struct{ shows, says string }{
		{"ActiveState=active", ""},
		{"ActiveState=active\nMainPID=7\nNRestarts=0\nResult=success", ""},
		{"ActiveState=inactive\nMainPID=0\nNRestarts=0\nResult=exit-code", "the unit failed"},
		{"ActiveState=failed", "the unit failed"},
	} {
		text := preamble + "systemctl() { printf '%s\\n' " + quote(row.shows) + "; }\njournalctl() { :; }\nset -- x.target 0\n" + unitFunctions + "stays_up\n"
		res, err := runHere(t.Context(), script{text: text}, []string{"/bin/sh"})
		if err != nil || (res.Code == 0) != (row.says == "") || !strings.Contains(string(res.Stderr), row.says) {
			t.Errorf("%q: %v, exit code %d: %s", row.shows, err, res.Code, res.Stderr)
		}
	}
}

// fakeService is a service with the cgroup /web in the directory $CGROUPS. Each second, the script $second changes its counters.
const fakeService = `
mkdir "$CGROUPS/web" && cd "$CGROUPS/web" && echo "$pid" >cgroup.procs
seconds=0 used=0 cpu=0 io=0 restarts=0
count() {
	eval "$second"
	echo "usage_usec $used" >cpu.stat
	for wait in cpu=$cpu io=$io ${memory-memory=0}; do echo "some avg10=0.00 total=${wait#*=}" >"${wait%=*}.pressure"; done
}
sleep() { seconds=$((seconds + $1)) && count; }
journalctl() { :; }
timeout() { :; }
systemctl() {
	case $* in
	*'-p Restart'*) echo "Restart=${restart-always}" ;;
	show*) printf '%s\n' "Type=${kind-simple}" SubState=running MainPID=7 "NRestarts=$restarts" ControlGroup=/web InvocationID=a1 ;;
	esac
}
trap 'echo "$seconds"' EXIT
count
[ -n "${reloads-}" ] || up restart
stays_up
`

// holderOf returns the ID of a process that has only one socket.
func holderOf(t *testing.T, socket any, err error) int {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	file, err := socket.(interface{ File() (*os.File, error) }).File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	holder := exec.CommandContext(t.Context(), "sleep", "600")
	holder.ExtraFiles = []*os.File{file}
	if err := holder.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = errors.Join(holder.Wait(), socket.(io.Closer).Close()) }) // it was killed
	return holder.Process.Pid
}

func TestWatchEndsWhenAServiceHasSettled(t *testing.T) {
	t.Parallel()
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	server := holderOf(t, tcp, err)
	conn, err := net.Dial("tcp", tcp.Addr().String())
	client := holderOf(t, conn, err)
	unix, err := net.Listen("unix", "@"+t.TempDir())
	localServer := holderOf(t, unix, err)
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	resolver := holderOf(t, udp, err)
	for _, row := range []struct {
		name         string
		pid          int
		second, want string
	}{
		{"it listens, and is idle", server, "used=$((used + 10000))", "2"},
		{"on a Unix socket", localServer, "", "2"},
		{"it reports readiness", client, "kind=notify", "2"},
		{"it only connects", client, "", "15"},
		{"it only asks over UDP", resolver, "", "15"},
		{"a slow import", server, "[ $seconds -gt 5 ] || used=$((used + 900000))", "7"},
		{"short pauses", server, "used=$((used + seconds % 2 * 900000))", "15"},
		{"it starves", server, "cpu=$((cpu + 990000))", "15"},
		{"it waits for a disk", server, "io=$((io + 990000))", "15"},
		{"a crash after a slow import", server, "used=$((used + 900000)) restarts=$((seconds / 12))", "12 failed"},
		{"the user has set a time", server, "settle=9", "9"},
		{"the kernel lacks the facts", client, "memory=", "2"},
		{"systemd would not restart it", client, "restart=no", "2"},
		{"a reload", client, "reloads=yes", "2"},
	} {
		text := fmt.Sprintf("%ssystemctl() { :; }\nset -- web.service ''\n%sCGROUPS=%s pid=%d second=%s\n%s",
			preamble, unitFunctions, quote(t.TempDir()), row.pid, quote(row.second), fakeService)
		res, err := runHere(t.Context(), script{text: text}, []string{"/bin/sh"})
		got := strings.TrimSpace(string(res.Stdout))
		if res.Code != 0 {
			got += " failed"
		}
		if err != nil || got != row.want {
			t.Errorf("%s: the watch has ended after %q, %v, want %q\n%s", row.name, got, err, row.want, res.Stderr)
		}
	}
}
