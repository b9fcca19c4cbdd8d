package transfer

import (
	"bytes"
	"context"
	"crypto/rand"
	_ "embed" // the script
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/runner/host"
)

// Small is the size up to which a copy is part of a command, which takes one round trip. A session of its own would take four. Neither
// deltas nor a binary cache could save as much time as the questions about them take.
const Small = 512 << 10

// ErrBase means that the host cannot apply a delta, because the base is damaged there or the disk is full.
var ErrBase = errors.New("the host cannot use its older paths for deltas")

// Progress is how far a copy has come, in bytes: Sent over the link, and Done of the unpacked paths.
type Progress struct{ Sent, Done int64 }

// Send sends a copy over the current connection of a host, and calls progress twice a second. The result is also valid with an error. The
// paths that have arrived then stay on the host.
func (s *Sender) Send(ctx context.Context, h *host.Host, store *nix.Client, c Copy, progress func(Progress)) (Progress, error) {
	args := []string{c.receiver().function, h.ID}
	if c.Repair {
		for _, p := range inOrder(c.Paths) { // Nix can repair derivations only in this order
			args = append(args, p.Path.Path)
		}
	}
	conn := h.Conn()
	out := newLink(Size(c.Paths))
	watchCtx, stop := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { watch(watchCtx, h, conn, out, progress) })
	var err error
	if Size(c.Paths) <= Small {
		err = s.sendSmall(ctx, conn, store, c, out, args)
	} else {
		err = s.sendLarge(ctx, conn, store, c, out, args)
	}
	stop()
	watching.Wait()
	return out.progress(), err
}

// sendSmall sends one frame in the persistent shell.
func (s *Sender) sendSmall(ctx context.Context, conn *remote.Conn, store *nix.Client, c Copy, out *link, args []string) error {
	var stream, text bytes.Buffer
	err := c.read(ctx, store, func(whole io.Reader, _ int64) error {
		_, err := stream.ReadFrom(whole)
		return err
	})
	if err != nil {
		return err
	}
	f := frame{kind: s.compression(c.Unpackers), unpacked: int64(stream.Len())}
	packed := &stream
	if f.kind != kindRaw {
		compressed, err := s.compress(ctx, f, &stream, nil)
		if err != nil {
			return err
		}
		packed = bytes.NewBuffer(compressed)
	}
	encoder := base64.NewEncoder(base64.StdEncoding, &text)
	out.to = encoder
	f.size = int64(packed.Len())
	if err := errors.Join(out.sendBytes(kindParts, nil), out.send(f, packed), out.sendBytes(kindEnd, nil), encoder.Close()); err != nil {
		return err
	}
	cmd := host.Command("base64 -d | {\n"+unpackScript+"}", args...)
	cmd.Stdin = text.Bytes()
	cmd.Timeout = host.Remaining(ctx)
	answer, err := host.AnswerOf(conn.RunInPersistentShell(ctx, cmd))
	for _, word := range answer.Words() {
		out.hear(word)
	}
	return out.result(err)
}

// read calls use with the whole stream of a copy.
func (c Copy) read(ctx context.Context, store *nix.Client, use func(whole io.Reader, length int64) error) error {
	to := c.receiver()
	paths := inOrder(c.Paths)
	return store.Dump(ctx, paths, func(nars io.Reader) error {
		part, length := to.stream(paths, nars)
		return use(io.MultiReader(bytes.NewReader(to.begin), part, bytes.NewReader(to.end)), length+int64(len(to.begin)+len(to.end)))
	})
}

// sendLarge sends frames in a session of their own, while it packs the next ones.
func (s *Sender) sendLarge(ctx context.Context, conn *remote.Conn, store *nix.Client, c Copy, out *link, args []string) error {
	in, pipe := io.Pipe()
	out.to = pipe
	writeCtx, stop := context.WithCancel(ctx)
	defer stop()
	var writeErr error
	written := make(chan struct{})
	go func() {
		writeErr = s.write(writeCtx, store, c, out)
		close(written)
		_ = pipe.Close() // the host refuses an incomplete path
	}()
	cmd := host.Command(unpackScript, args...)
	cmd.Input = in
	cmd.Timeout = host.Remaining(ctx)
	cmd.Stdout = lines.New(func(line []byte) error {
		out.hear(string(bytes.TrimSpace(line)))
		return nil
	})
	_, err := host.AnswerOf(conn.Run(ctx, cmd))
	select {
	case <-written: // the host has only seen the end of its input
		if writeErr != nil && ctx.Err() == nil {
			return writeErr
		}
	default:
		_ = in.Close()
		stop()
		<-written
	}
	return out.result(err)
}

// write writes all frames of a large copy.
func (s *Sender) write(ctx context.Context, store *nix.Client, c Copy, out *link) (err error) {
	s.copying.Add(1)
	defer s.copying.Add(-1)
	to := c.receiver()
	kind := s.compression(c.Unpackers)
	if kind == kindRaw || Size(c.Paths) > 2*packSize && out.isFast(ctx, s.copying.Load) {
		return c.read(ctx, store, func(whole io.Reader, length int64) error {
			return out.send(frame{kind: kindWhole, size: length, unpacked: length}, whole)
		})
	}
	var bases map[string]nix.Info
	if kind == kindZstd && c.Bases != nil {
		if bases, err = c.Bases(ctx); err != nil {
			return err
		}
	}
	if err := errors.Join(out.sendBytes(kindParts, nil), out.sendBytes(kindRaw, to.begin)); err != nil {
		return err
	}
	packs, skip, err := s.writePacked(ctx, store, c.packs(bases), to, kind, out)
	if err == nil && len(packs) > 0 {
		err = writeRaw(ctx, store, packs, skip, to, out)
	}
	if err != nil {
		return err
	}
	if err := out.sendBytes(kindRaw, to.end); err != nil {
		return err
	}
	return out.sendBytes(kindEnd, nil)
}

// writeRaw writes some packs as they are, except for their first bytes.
func writeRaw(ctx context.Context, store *nix.Client, packs []pack, skip int64, to receiver, out *link) error {
	var paths []nix.Info
	for _, p := range packs {
		paths = append(paths, p.paths...)
	}
	return store.Dump(ctx, paths, func(nars io.Reader) error {
		stream, length := to.stream(paths, nars)
		if _, err := io.CopyN(io.Discard, stream, skip); err != nil {
			return err
		}
		return out.send(frame{kind: kindRaw, size: length - skip, unpacked: length - skip}, stream)
	})
}

// writePacked writes the frames of some packs. If this machine has no room for them, it returns the packs that are left, and how many
// unpacked bytes of the first one it has written.
func (s *Sender) writePacked(ctx context.Context, store *nix.Client, packs []pack, to receiver, kind string, out *link) (left []pack, begun int64, _ error) {
	ctx, stop := context.WithCancel(ctx)
	var packing sync.WaitGroup
	defer packing.Wait()
	defer stop()
	frames := make([]chan frame, len(packs))
	errs := make([]error, len(packs))
	for i, p := range packs {
		frames[i] = make(chan frame, Size(p.paths)/frameSize+2) // so packing never waits for this host
	}
	packing.Go(func() {
		var workers errgroup.Group
		workers.SetLimit(s.workers)
		for i, p := range packs {
			workers.Go(func() error {
				defer close(frames[i])
				errs[i] = s.pack(ctx, store, p, to, kind, func(f frame) { frames[i] <- f })
				return nil
			})
		}
		_ = workers.Wait() // the errors are in errs
	})
	for i, p := range packs {
		begun = 0
		for f := range frames[i] {
			if begun == 0 && f.kind == kindDelta {
				if err := out.sendBytes(kindBase, nix.DumpRequest(p.bases)); err != nil {
					return nil, 0, err
				}
			}
			if err := out.send(f, io.NewSectionReader(s.spool, f.at, f.size)); err != nil {
				return nil, 0, err
			}
			begun += f.unpacked
		}
		if errors.Is(errs[i], errNoRoom) {
			return packs[i:], begun, nil
		}
		if errs[i] != nil {
			return nil, 0, errs[i]
		}
	}
	return nil, 0, nil
}

// link writes frames, and follows how many of them the host has confirmed.
type link struct {
	to    io.Writer
	total int64 // of the paths
	// heard gets a value after each answer.
	heard chan struct{}

	mu       sync.Mutex
	frames   []frame // here, at is the place in what was sent
	sent     int64
	answers  int // one more than the confirmed frames
	unusable bool
}

func newLink(total int64) *link { return &link{total: total, heard: make(chan struct{}, 1)} }

func (l *link) send(f frame, data io.Reader) error {
	line := fmt.Sprintf("%s %d\n", f.kind, f.size)
	if f.kind == kindDelta {
		line = fmt.Sprintf("%s %d %d %d\n", f.kind, f.size, nix.GreetingSize+f.from, f.length)
	}
	l.mu.Lock()
	f.at = l.sent + int64(len(line))
	l.frames = append(l.frames, f)
	l.mu.Unlock()
	if _, err := io.WriteString(l, line); err != nil {
		return err
	}
	_, err := io.CopyBuffer(l, io.LimitReader(data, f.size), make([]byte, min(f.size+1, 256<<10)))
	return err
}

func (l *link) sendBytes(kind string, data []byte) error {
	if len(data) == 0 && kind == kindRaw {
		return nil
	}
	return l.send(frame{kind: kind, size: int64(len(data))}, bytes.NewReader(data))
}

func (l *link) Write(b []byte) (int, error) {
	n, err := l.to.Write(b)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent += int64(n)
	return n, err
}

// hear takes a line of unpack.sh.
func (l *link) hear(line string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if line == "ok" {
		l.answers = min(l.answers, len(l.frames)) + 1
	}
	l.unusable = l.unusable || line == "unusable"
	select {
	case l.heard <- struct{}{}:
	default:
	}
}

// isConfirmed reports whether the host has confirmed all frames so far.
func (l *link) isConfirmed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.answers > len(l.frames)
}

// result returns the error of a copy whose script has ended with err. Nix also succeeds if its input ends between two paths.
func (l *link) result(err error) error {
	isConfirmed := l.isConfirmed()
	l.mu.Lock()
	defer l.mu.Unlock()
	hasEnded := slices.ContainsFunc(l.frames, func(f frame) bool { return (f.kind == kindEnd || f.kind == kindWhole) && l.sent == f.at+f.size })
	switch {
	case l.unusable && (err == nil || host.ExitCode(err) != 0):
		return ErrBase
	case err == nil && (!hasEnded || !isConfirmed):
		return errors.New("the host has stopped reading before the end of the copy")
	}
	return err
}

// progress counts the confirmed frames, and as much of the next one as was sent.
func (l *link) progress() Progress {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := Progress{Sent: l.sent}
	for _, f := range l.frames[:min(l.answers, len(l.frames))] {
		if f.size > 0 {
			p.Done += int64(float64(f.unpacked) * min(1, max(0, float64(l.sent-f.at)/float64(f.size))))
		}
	}
	p.Done = min(p.Done, l.total)
	return p
}

const (
	// fastLink is the rate in bytes per second from which packing gains nothing.
	fastLink = 40 << 20
	// probeSlack is the time for the round trip of a probe. Over a longer distance, the window of SSH limits the rate anyway.
	probeSlack = 15 * time.Millisecond
	// lateProbes is how many probes may be late on a fast link, because one of the machines is busy for a moment.
	lateProbes = 3
)

// isFast reports whether the link is faster than packing, even if this copy gets only its share. It sends larger and larger probes, and
// repeats one that is a little late. The first is empty, so a distant host gets no bytes for this.
func (l *link) isFast(ctx context.Context, copies func() int64) bool {
	if !l.confirms(ctx, time.Now().Add(3*time.Second)) { // the script is ready
		return false
	}
	late := 0
	for sizes := []int64{0, 256 << 10, 1 << 20}; len(sizes) > 0 && late <= lateProbes; {
		size := sizes[0]
		probe := make([]byte, size)
		_, _ = rand.Read(probe) // it never fails; a tunnel may compress
		due := time.Now().Add(probeSlack + time.Duration(size)*time.Second/time.Duration(fastLink*copies()))
		switch {
		case l.sendBytes(kindProbe, probe) != nil:
			return false
		case l.confirms(ctx, due):
			sizes = sizes[1:]
		case size > 0 && !l.confirms(ctx, due.Add(lateProbes*probeSlack)):
			return false
		default:
			late++
		}
	}
	return late <= lateProbes
}

// confirms reports whether the host confirms all frames before a deadline.
func (l *link) confirms(ctx context.Context, deadline time.Time) bool {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for !l.isConfirmed() && ctx.Err() == nil {
		select {
		case <-l.heard:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

//go:embed stale.sh
var staleScript string

// watch reports the progress until ctx ends. If the copy has not moved for 10 s, it stops the copies of earlier deployers that are still
// running on the host, and may block this one.
func watch(ctx context.Context, h *host.Host, conn *remote.Conn, out *link, progress func(Progress)) {
	const every, patience = time.Second / 2, 20
	var last Progress
	for still := 0; host.Pause(ctx, every); {
		if now := out.progress(); now != last {
			last = now
			still = 0
			progress(now)
		} else if still++; still == patience {
			cmd := host.Command(staleScript, h.ID)
			cmd.Timeout = 2 * time.Minute
			if res, err := conn.Run(ctx, cmd); err == nil && len(res.Stdout) > 0 {
				h.Warn("copy", "stopped a leftover copy from an earlier deploy that was blocking this one")
			}
		}
	}
}
