package nix

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// CopyRequest is a copy to a host.
type CopyRequest struct {
	// Path is a store path or a derivation. Its closure is copied.
	Path string
	// Dial starts "nix-daemon --stdio" on the host. It is called for each connection that Nix opens.
	Dial func(ctx context.Context) (io.ReadWriteCloser, error)
	// Progress may be nil. It is called with the number of bytes that were sent so far, by one
	// goroutine at a time.
	Progress func(done int64)
}

// ErrPathLost means that the garbage collector of the host removed a path after Nix had seen it there.
// Another Copy sends it.
var ErrPathLost = errors.New("the host removed a path during the copy")

// maxSocket is the length of the longest path for a socket. The system allows 107 bytes.
const maxSocket = 100

func (c *Client) copyArgv(socket, path string) []string {
	// Without --no-check-sigs, the host receives every byte and then refuses all of them, also from root.
	argv := c.argv("nix", "copy", "--to", "unix://"+socket, "--no-check-sigs")
	if IsDerivation(path) {
		argv = append(argv, "--derivation")
	}
	return append(argv, path)
}

// Copy copies a closure to a host and returns the number of bytes that it sent, even if it fails.
//
// The caller has to check on the host whether the closure is complete: Nix 2.8 may exit with 0 after
// an incomplete copy, and may fail after a complete one.
func (c *Client) Copy(ctx context.Context, req CopyRequest) (int64, error) {
	fail := func(err error) error { return fmt.Errorf("copying %q: %w", req.Path, err) }
	if err := CheckStorePaths(req.Path); err != nil {
		return 0, err
	}
	dir, err := socketDir()
	if err != nil {
		return 0, fail(err)
	}
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "s")
	ln, err := (&net.ListenConfig{}).Listen(ctx, "unix", socket)
	if err != nil {
		return 0, fail(err)
	}
	p := &pipes{ln: ln, dial: req.Dial}
	pipeCtx, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { p.serve(pipeCtx) })
	if req.Progress != nil {
		wg.Go(func() { p.report(pipeCtx, req.Progress) })
	}
	_, err = c.runIn(ctx, "", c.copyArgv(socket, req.Path), nil)
	stop()
	_ = ln.Close()
	wg.Wait()
	if err != nil {
		if p.err != nil {
			err = p.err // Nix only reports a closed socket
		} else if strings.Contains(err.Error(), "is not valid") {
			err = fmt.Errorf("%w: %w", ErrPathLost, err)
		}
		return p.sent.Load(), fail(err)
	}
	return p.sent.Load(), nil
}

// socketDir creates a private directory with a short path.
func socketDir() (string, error) {
	var errs []error
	for _, base := range []string{os.Getenv("XDG_RUNTIME_DIR"), os.TempDir(), "/tmp"} {
		if base == "" || len(base)+len("/tf-hosts-0123456789/s") > maxSocket {
			continue
		}
		dir, err := os.MkdirTemp(base, "tf-hosts-") // 0700
		if err == nil {
			return dir, nil
		}
		errs = append(errs, err)
	}
	return "", fmt.Errorf("creating a directory for the socket: %w", errors.Join(errs...))
}

// pipes connects each connection to the socket with its own daemon on the host.
type pipes struct {
	ln   net.Listener
	dial func(ctx context.Context) (io.ReadWriteCloser, error)
	sent atomic.Int64

	mu  sync.Mutex
	err error // of dial; complete when serve has returned
}

// serve accepts connections until the listener is closed, and waits for their end.
func (p *pipes) serve(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		local, err := p.ln.Accept()
		if err != nil {
			return
		}
		wg.Go(func() {
			defer local.Close()
			remote, err := p.dial(ctx)
			if err != nil {
				p.mu.Lock()
				p.err = errors.Join(p.err, err)
				p.mu.Unlock()
				return
			}
			p.join(ctx, local, remote)
		})
	}
}

// maxReplies limits what the daemon of a host sends over one connection, because Nix prints its messages and Copy keeps them.
// A daemon needs some hundred bytes for each path.
const maxReplies = 64 << 20

// join copies in both directions until one side ends, then closes both sides completely. If only one
// direction were closed, Nix 2.8 would take a lost connection for the end of its input, and exit with
// 0.
func (p *pipes) join(ctx context.Context, local net.Conn, remote io.ReadWriteCloser) {
	ended := make(chan struct{}, 2)
	var wg sync.WaitGroup
	wg.Go(func() { _, _ = io.Copy(&countingWriter{remote, &p.sent}, local); ended <- struct{}{} })
	wg.Go(func() { _, _ = io.CopyN(local, remote, maxReplies); ended <- struct{}{} })
	select {
	case <-ended:
	case <-ctx.Done():
	}
	_ = local.Close()
	_ = remote.Close()
	wg.Wait()
}

func (p *pipes) report(ctx context.Context, progress func(int64)) {
	tick := time.NewTicker(500 * time.Millisecond)
	defer tick.Stop()
	last := int64(0)
	for {
		select {
		case <-ctx.Done():
			progress(p.sent.Load())
			return
		case <-tick.C:
			if now := p.sent.Load(); now != last {
				last = now
				progress(now)
			}
		}
	}
}

type countingWriter struct {
	w io.Writer
	n *atomic.Int64
}

func (w *countingWriter) Write(b []byte) (int, error) {
	n, err := w.w.Write(b)
	w.n.Add(int64(n))
	return n, err
}
