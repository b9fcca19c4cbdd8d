package session

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// deploySocket is a socket on which each provisioner ("tf-hosts run") hands its node to this process
// and waits for the verdict. All deploys run in this process, because OpenTofu ends its
// provisioners with SIGKILL, which would stop a deploy in the middle.
type deploySocket struct {
	path     string
	listener *net.UnixListener
	deploy   func(ctx context.Context, name string, node tfhosts.Node) tfhosts.Verdict
	running  sync.WaitGroup
}

// maxSocketPath is below the limit for the path of a socket on every Unix.
const maxSocketPath = 100

// listenForDeploys opens the socket with mode 0600, in a directory with mode 0700. The end of ctx interrupts
// the deploys.
func listenForDeploys(ctx context.Context, deploy func(context.Context, string, tfhosts.Node) tfhosts.Verdict) (*deploySocket, error) {
	var errs []error
	for _, base := range []string{os.Getenv("XDG_RUNTIME_DIR"), os.TempDir(), "/tmp"} {
		if base == "" || len(base)+len("/tf-hosts-0123456789/run.sock") > maxSocketPath {
			continue
		}
		dir, err := os.MkdirTemp(base, "tf-hosts-")
		if err != nil {
			errs = append(errs, err)
			continue
		}
		path := filepath.Join(dir, "run.sock")
		listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
		if err != nil {
			errs = append(errs, err, os.Remove(dir))
			continue
		}
		if err := os.Chmod(path, 0o600); err != nil {
			return nil, errors.Join(fmt.Errorf("opening the socket %q: %w", path, err), listener.Close(), os.RemoveAll(dir))
		}
		h := &deploySocket{path: path, listener: listener, deploy: deploy}
		h.running.Go(func() { h.accept(ctx) })
		return h, nil
	}
	return nil, fmt.Errorf("opening a socket for the deploys: %w", errors.Join(errs...))
}

// acceptPause is the pause after a failed accept, because nothing reports when file descriptors are
// free again.
const acceptPause = 100 * time.Millisecond

func (h *deploySocket) accept(ctx context.Context) {
	for {
		conn, err := h.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // too many open files; the client waits in the backlog
			time.Sleep(acceptPause)
			continue
		}
		h.running.Go(func() { h.serve(ctx, conn) })
	}
}

// serve answers one request. If the client goes away, its deploy is interrupted.
func (h *deploySocket) serve(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	var req request
	if err := json.NewDecoder(conn).Decode(&req); err != nil {
		return // not from tf-hosts run, or that process was killed
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	gone := make(chan struct{})
	go func() { // the client sends nothing after its request, so Copy returns when the client disconnects
		defer close(gone)
		_, _ = io.Copy(io.Discard, conn) // only its end matters
		cancel()
	}()
	verdict := h.deploy(ctx, req.Name, req.Node)
	_ = json.NewEncoder(conn).Encode(verdict) // a client that is gone does not need it
	conn.Close()                              // ends the read above
	<-gone
}

// Close refuses new deploys, waits for the running ones and removes the socket.
func (h *deploySocket) Close() error {
	err := h.listener.Close()
	h.running.Wait()
	if err = errors.Join(err, os.RemoveAll(filepath.Dir(h.path))); err != nil {
		return fmt.Errorf("closing the socket of the deploys: %w", err)
	}
	return nil
}

// request asks for the deploy of a node.
type request struct {
	Name string
	Node tfhosts.Node
}

// HandOver sends a node to the run that listens on socket, and waits for its verdict. "tf-hosts
// run" uses it.
func HandOver(ctx context.Context, socket, name string, node tfhosts.Node) (tfhosts.Verdict, error) {
	var verdict tfhosts.Verdict
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "unix", socket)
	if err == nil {
		defer conn.Close()
		stop := context.AfterFunc(ctx, func() { conn.Close() }) // ends the read below
		defer stop()
		err = json.NewEncoder(conn).Encode(request{name, node})
	}
	if err != nil {
		return verdict, fmt.Errorf("passing the deploy of %q to the main process: %w", name, err)
	}
	if err := json.NewDecoder(conn).Decode(&verdict); err != nil {
		return verdict, fmt.Errorf("waiting for the verdict of %q: the main process has ended: %w", name, err)
	}
	return verdict, nil
}
