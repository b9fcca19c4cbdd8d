package runner_test

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// By default, paths that the host's own substituter has are not copied.
func TestSlowSubstitute(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "substitute", PayloadPaths: 3, PayloadBytes: 200_000, PayloadIsRandom: true})
	if err := b.host.CopyClosure(t.Context(), c.Out); err != nil {
		t.Fatal(err)
	}
	b.shell("nix --extra-experimental-features nix-command copy --to file:///cache " + c.Out + `
		nix-store --delete $(nix-store --query --requisites ` + c.Out + `) 2>/dev/null || true
		! nix-store --check-validity ` + c.Out + ` 2>/dev/null
		printf "substitute = true\nsubstituters = file:///cache?trusted=true\n" >>/etc/nix/nix.conf
		systemctl stop nix-daemon.service`)

	sent := b.deploy(runner.Request{Built: c.Out})
	b.want(sent, tfhosts.Deployed, c.Out)
	if sent.BytesCopied > 100_000 || sent.BytesArrived < 600_000 {
		t.Errorf("with the host's own cache %d bytes were sent, want hardly any", sent.BytesCopied)
	}

	// Remove the system, so that everything is missing again.
	b.forget(old, c.Out)
	sent = b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Substitute: new(false)}})
	b.want(sent, tfhosts.Deployed, c.Out)
	if sent.BytesCopied < 600_000 {
		t.Errorf("without substitution %d bytes were sent, want the whole closure of 600,000", sent.BytesCopied)
	}

	// This cache takes a connection and never answers, so Nix would wait for 5 minutes.
	silent, err := net.Listen("tcp", b.fleet.Gateway()+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	b.shell("echo 'substituters = http://" + silent.Addr().String() + "' >>/etc/nix/nix.conf")
	once := runner.New(b.cfg)
	for _, asks := range []bool{true, false} {
		b.forget(old, c.Out)
		b.ops()
		req := runner.Request{Name: "prod.h1", Node: b.node(""), Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Copy: 60}}}
		b.want(once.Deploy(t.Context(), req), tfhosts.Deployed, c.Out)
		if ops := b.ops(); slices.Contains(ops, "substitute") != asks {
			t.Errorf("operations = %v; should ask the caches: %v", ops, asks)
		}
	}
}

func TestSlowCacheStallsAfterItsFirstAnswer(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "stall", PayloadPaths: 3, PayloadBytes: 200_000, PayloadIsRandom: true})
	var questions atomic.Int32
	cache := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/nix-cache-info":
			_, _ = io.WriteString(w, "StoreDir: /nix/store\n")
		case questions.Add(1) == 1:
			http.NotFound(w, r)
		default:
			<-r.Context().Done()
		}
	}))
	listener, err := net.Listen("tcp", b.fleet.Gateway()+":0")
	if err = errors.Join(err, cache.Listener.Close()); err != nil {
		t.Fatal(err)
	}
	cache.Listener = listener
	cache.Start()
	defer cache.Close()
	defer cache.CloseClientConnections()
	b.shell(`printf 'substitute = true\nsubstituters = ` + cache.URL + `\n' >>/etc/nix/nix.conf`)
	b.want(b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Copy: 14}}}), tfhosts.Deployed, c.Out)
	b.shell("! grep -x nix-store /proc/[0-9]*/comm 2>/dev/null")
}
