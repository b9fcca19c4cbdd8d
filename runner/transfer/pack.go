package transfer

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/internal/nix"
)

// Sender sends the copies of a run. It keeps what it has packed for other hosts, in a temporary file without a name.
type Sender struct {
	// zstd is the path of that program, or "".
	zstd string
	// hasRoom is fitsInTempDir, except in tests.
	hasRoom func(size int64) bool
	// working limits the packs that are made at once. Each needs a core, and up to 200 MB.
	working *semaphore.Weighted
	workers int
	// copying counts the large copies, which share the link of this machine.
	copying atomic.Int64

	mu    sync.Mutex
	made  map[string]*madePack
	spool *os.File
	size  int64 // of the spool
}

// NewSender returns a Sender that uses the zstd on PATH. Without one, it compresses with gzip and sends no deltas.
func NewSender() *Sender {
	zstd, _ := exec.LookPath("zstd")
	workers := min(runtime.GOMAXPROCS(0), 4)
	return &Sender{zstd: zstd, hasRoom: fitsInTempDir, working: semaphore.NewWeighted(int64(workers)), workers: workers, made: map[string]*madePack{}}
}

// The kinds of frames; see unpack.sh.
const (
	kindRaw   = "raw"
	kindGzip  = "gzip"
	kindZstd  = "zstd"
	kindBase  = "base"
	kindDelta = "delta"
	kindProbe = "probe"
	kindWhole = "whole"
	kindParts = "parts"
	kindEnd   = "end"
)

// compression returns the best kind of frame without a base that both machines can handle.
func (s *Sender) compression(unpackers []string) string {
	switch {
	case s.zstd != "" && slices.Contains(unpackers, kindZstd):
		return kindZstd
	case slices.Contains(unpackers, kindGzip):
		return kindGzip
	}
	return kindRaw
}

// frame is a frame in the spool.
type frame struct {
	kind     string
	at, size int64
	// from and length are the window of a delta.
	from, length int64
	// unpacked is the length of its part of the stream.
	unpacked int64
}

// madePack has the frames of a pack. Whoever has the turn reads them, and adds those that are missing.
type madePack struct {
	turn     *semaphore.Weighted
	frames   []frame
	complete bool
}

// pack calls emit with each frame of a pack, as soon as it is in the spool. It makes the frames that no other copy has made.
func (s *Sender) pack(ctx context.Context, store *nix.Client, p pack, to receiver, kind string, emit func(frame)) error {
	key := fmt.Sprint(to.function, kind, len(p.paths), string(nix.DumpRequest(slices.Concat(p.paths, p.bases))))
	s.mu.Lock()
	if s.made[key] == nil {
		s.made[key] = &madePack{turn: semaphore.NewWeighted(1)}
	}
	made := s.made[key]
	s.mu.Unlock()

	if err := made.turn.Acquire(ctx, 1); err != nil {
		return err
	}
	defer made.turn.Release(1)
	for _, f := range made.frames {
		emit(f)
	}
	if made.complete {
		return nil
	}
	if err := s.working.Acquire(ctx, 1); err != nil {
		return err
	}
	defer s.working.Release(1)
	err := s.makeFrames(ctx, store, p, to, kind, len(made.frames), func(f frame) {
		made.frames = append(made.frames, f)
		emit(f)
	})
	made.complete = err == nil
	return err
}

// makeFrames packs a pack, except for its first frames.
func (s *Sender) makeFrames(ctx context.Context, store *nix.Client, p pack, to receiver, kind string, skip int, emit func(frame)) error {
	return store.Dump(ctx, slices.Concat(p.bases, p.paths), func(nars io.Reader) error {
		var base *os.File
		if len(p.bases) > 0 {
			var err error
			if base, err = s.spill(nars, Size(p.bases)); err != nil {
				return err
			}
			defer base.Close()
		}
		stream, length := to.stream(p.paths, nars)
		for offset := int64(0); offset < length; offset += frameSize {
			f := frame{kind: kind, unpacked: min(frameSize, length-offset)}
			part := io.LimitReader(stream, f.unpacked)
			skip--
			if skip >= 0 {
				if _, err := io.Copy(io.Discard, part); err != nil {
					return err
				}
				continue
			}
			if base != nil {
				f.kind = kindDelta
				f.from, f.length = window(offset, length, Size(p.bases))
			}
			packed, err := s.compress(ctx, f, part, base)
			if err != nil {
				return err
			}
			if f.at, err = s.keep(packed); err != nil {
				return err
			}
			f.size = int64(len(packed))
			emit(f)
		}
		return nil
	})
}

// stream returns the part of a stream that has some paths, and its length. nars has their NARs.
func (r receiver) stream(paths []nix.Info, nars io.Reader) (_ io.Reader, length int64) {
	var parts []io.Reader
	for _, p := range paths {
		before, after := r.around(p)
		parts = append(parts, bytes.NewReader(before), io.LimitReader(nars, p.NarSize), bytes.NewReader(after))
		length += int64(len(before)) + p.NarSize + int64(len(after))
	}
	return io.MultiReader(parts...), length
}

// compress returns the bytes of a frame. base is nil unless that is a delta.
func (s *Sender) compress(ctx context.Context, f frame, part io.Reader, base *os.File) ([]byte, error) {
	var packed, stderr bytes.Buffer
	if f.kind == kindGzip {
		w := gzip.NewWriter(&packed)
		_, err := io.Copy(w, part)
		err = errors.Join(err, w.Close())
		return packed.Bytes(), err
	}
	// For a delta, level 9 saves a tenth of the bytes and takes six times as long.
	cmd := exec.CommandContext(ctx, s.zstd, "-q", "--check", "--single-thread", fmt.Sprint("--stream-size=", f.unpacked))
	if base == nil {
		cmd.Args = append(cmd.Args, "-6", "--long=25")
	} else {
		piece, err := s.spill(io.NewSectionReader(base, f.from, f.length), f.length)
		if err != nil {
			return nil, err
		}
		defer piece.Close()
		cmd.Args = append(cmd.Args, "-3", "--long=27", "--patch-from=/dev/fd/3")
		cmd.ExtraFiles = []*os.File{piece}
	}
	in := &failingReader{from: part}
	cmd.Stdin = in
	cmd.Stdout = &packed
	cmd.Stderr = &stderr
	switch err := cmd.Run(); {
	case in.err != nil:
		return nil, in.err
	case err != nil:
		return nil, fmt.Errorf("running %s: %w: %s", s.zstd, err, strings.TrimSpace(stderr.String()))
	}
	return packed.Bytes(), nil
}

// failingReader remembers its error. Otherwise the failure of the program that it feeds would hide it.
type failingReader struct {
	from io.Reader
	err  error
}

func (r *failingReader) Read(b []byte) (int, error) {
	n, err := r.from.Read(b)
	if !errors.Is(err, io.EOF) {
		r.err = err
	}
	return n, err
}

// keep adds bytes to the spool, and returns their place.
func (s *Sender) keep(packed []byte) (at int64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.hasRoom(int64(len(packed))) {
		return 0, errNoRoom
	}
	if s.spool == nil {
		if s.spool, err = s.spill(strings.NewReader(""), 0); err != nil {
			return 0, err
		}
	}
	if _, err := s.spool.WriteAt(packed, s.size); err != nil {
		return 0, errors.Join(errNoRoom, err, s.spool.Truncate(s.size))
	}
	at = s.size
	s.size = s.size + int64(len(packed))
	return at, nil
}

// errNoRoom means that this machine cannot write a temporary file.
var errNoRoom = errors.New("cannot write a temporary file")

// reserve is how many bytes stay free for other temporary files. Without those, the login that confirms a deploy could fail.
const reserve = 64 << 20

// fitsInTempDir reports whether there is room for a temporary file with some bytes.
func fitsInTempDir(size int64) bool {
	var st unix.Statfs_t
	return unix.Statfs(os.TempDir(), &st) == nil && float64(st.Bavail)*float64(st.Bsize) >= float64(size+reserve)
}

// spill returns a temporary file with the next bytes of a reader. It has no name, so it ends with this process at the latest.
func (s *Sender) spill(from io.Reader, size int64) (*os.File, error) {
	if !s.hasRoom(size) {
		return nil, errNoRoom
	}
	file, err := os.CreateTemp("", "tf-hosts-copy-")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoRoom, err)
	}
	in := &failingReader{from: io.LimitReader(from, size)}
	if err = os.Remove(file.Name()); err == nil {
		_, err = io.Copy(file, in)
	}
	if err == nil {
		_, err = file.Seek(0, io.SeekStart) // on macOS, /dev/fd shares the position
	}
	if err == nil {
		return file, nil
	}
	if in.err == nil {
		err = fmt.Errorf("%w: %w", errNoRoom, err)
	}
	return nil, errors.Join(err, file.Close())
}
