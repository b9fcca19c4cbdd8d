package units

import (
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"strconv"
	"testing"
)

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

func TestWhichSocketsListen(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	server := holderOf(t, tcp, err)
	conn, err := net.Dial("tcp", tcp.Addr().String())
	client := holderOf(t, conn, err)
	unix, err := net.Listen("unix", "@"+t.TempDir())
	localServer := holderOf(t, unix, err)
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	resolver := holderOf(t, udp, err)
	for name, row := range map[string]struct {
		pid  int
		want bool
	}{"TCP": {server, true}, "Unix": {localServer, true}, "it only connects": {client, false}, "it only asks over UDP": {resolver, false}} {
		const script = `mkdir "$1/payload"; echo "$2" >"$1/payload/cgroup.procs"; listens "$1"`
		if err := exec.Command("sh", "-c", Functions+script, "sh", t.TempDir(), strconv.Itoa(row.pid)).Run(); (err == nil) != row.want {
			t.Errorf("%s: %v, want listens = %t", name, err, row.want)
		}
	}
}
