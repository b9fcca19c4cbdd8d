package resolve

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
)

// Go sends no query for a name with a "+". The stand-in has the output and the exit code of glibc's getent.
func TestNameThatOnlyTheSystemKnows(t *testing.T) {
	const getent = "#!/bin/sh\n[ \"$*\" = 'ahosts lap+top' ] || exit 2\necho '127.0.0.1       STREAM lap+top'\necho '127.0.0.1       DGRAM'\n"
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	t.Setenv("GODEBUG", "netdns=go")
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "getent"), []byte(getent), 0o700)); err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	_, port, _ := net.SplitHostPort(listener.Addr().String())

	var d Dialer
	conn, err := d.DialContext(t.Context(), "tcp", "lap+top:"+port)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if found, err := LookupHost(t.Context(), "lap+top"); len(found) != 1 || err != nil {
		t.Errorf("LookupHost = %q, %v", found, err)
	}
	if _, err := d.DialContext(t.Context(), "tcp", "an+other:"+port); !errors.As(err, new(*net.DNSError)) {
		t.Errorf("an unknown name: %v", err)
	}
}
