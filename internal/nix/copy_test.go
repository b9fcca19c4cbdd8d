package nix

import (
	"io"
	"net"
	"strings"
	"sync"
	"testing"
)

// Nix prints the messages of a host's daemon, and Copy keeps what Nix prints.
func TestDaemonCannotTalkForever(t *testing.T) {
	const tooMuch = 128 << 20
	nix, local := net.Pipe()
	daemon, remote := net.Pipe()
	var running sync.WaitGroup
	defer running.Wait()
	defer nix.Close()
	running.Go(func() { new(pipes).join(t.Context(), local, remote) })
	running.Go(func() {
		messages := []byte(strings.Repeat("a message\n", 10_000))
		for err := error(nil); err == nil; {
			_, err = daemon.Write(messages)
		}
	})
	if _, err := io.CopyN(io.Discard, nix, tooMuch); err == nil {
		t.Errorf("Nix got %d bytes from the daemon", tooMuch)
	}
}
