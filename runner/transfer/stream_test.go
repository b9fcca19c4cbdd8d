package transfer

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/runner/host"
)

// store is a Nix store below a directory. One stands for the deployer and one for the host, so these tests run unpack.sh with the Nix on PATH.
type store struct {
	t    *testing.T
	root string
	*nix.Client
}

func newStore(t *testing.T) *store {
	t.Helper()
	if testing.Short() {
		t.Skip("runs Nix, which -short leaves out")
	}
	fleettest.Tool(t, "nix-store")
	fleettest.Tool(t, "zstd")
	s := &store{t: t, root: t.TempDir()}
	t.Cleanup(func() { s.shell(`chmod -R u+w "$1"`, s.root) })
	s.Client = nix.New(nix.Config{Env: s.env()})
	return s
}

func (s *store) env() []string { return append(fleettest.NixEnv(), "NIX_REMOTE=local?root="+s.root) }

func (s *store) command(script string, args ...string) *exec.Cmd {
	cmd := exec.Command("sh", append([]string{"-c", script, "sh"}, args...)...)
	cmd.Env = append(os.Environ(), s.env()...)
	return cmd
}

func (s *store) shell(script string, args ...string) string {
	s.t.Helper()
	out, err := s.command(script, args...).Output()
	if err != nil {
		s.t.Fatalf("%s: %#v", script, err)
	}
	return strings.TrimSpace(string(out))
}

// add adds a file, and returns its record.
func (s *store) add(name string, data []byte) nix.Info {
	s.t.Helper()
	file := filepath.Join(s.t.TempDir(), name)
	if err := os.WriteFile(file, data, 0o600); err != nil {
		s.t.Fatal(err)
	}
	return s.infos(s.shell(`nix-store --add "$1"`, file))[0]
}

func (s *store) infos(paths ...string) []nix.Info {
	s.t.Helper()
	infos, err := s.Infos(s.t.Context(), paths)
	if err != nil {
		s.t.Fatal(err)
	}
	return infos
}

// receive runs unpack.sh, and returns what the deployer makes of its answers.
func (s *store) receive(frames []byte, sent *link) error {
	script := strings.NewReplacer("/nix/var/", s.root+"/", "/run/", s.root+"/").Replace(host.WithoutComments(unpackScript))
	cmd := s.command(script, "import", "test")
	var stderr bytes.Buffer
	cmd.Stdin, cmd.Stderr = bytes.NewReader(frames), &stderr
	answers, err := cmd.Output()
	if err != nil {
		err = &host.ScriptError{Code: cmd.ProcessState.ExitCode(), Stderr: stderr.Bytes()}
	}
	sent.answers, sent.unusable = 0, false
	for _, word := range strings.Fields(string(answers)) {
		sent.hear(word)
	}
	return sent.result(err)
}

// missing returns what is left of a copy, after it has checked what the store has.
func (s *store) missing(c Copy) Copy {
	s.t.Helper()
	var all, valid []string
	for _, p := range c.Paths {
		all = append(all, p.Path.Path)
	}
	for _, p := range s.infos(all...) {
		valid = append(valid, p.Path.Path)
	}
	s.shell(`nix-store --verify-path "$@"`, valid...)
	c.Paths = slices.DeleteFunc(slices.Clone(c.Paths), func(p nix.Info) bool { return slices.Contains(valid, p.Path.Path) })
	return c
}

// frames returns what a host would get. Nobody answers, so the link counts as slow.
func (s *store) frames(sender *Sender, c Copy) ([]byte, *link) {
	s.t.Helper()
	var sent bytes.Buffer
	out := newLink(Size(c.Paths))
	out.to, out.answers = &sent, 1
	if err := sender.write(s.t.Context(), s.Client, c, out); err != nil {
		s.t.Fatal(err)
	}
	return sent.Bytes(), out
}

func random(size int) []byte {
	b := make([]byte, size)
	_, _ = rand.Read(b) // it never fails
	return b
}

// update gives both stores a file, and returns the copy of its next version, which has some more bytes in two places.
func update(from, to *store, size int) Copy {
	data := random(size)
	base := from.add("app-1", data)
	to.add("app-1", data)
	next := from.add("app-2", slices.Concat(random(1000), data[:size/2], random(1000), data[size/2:]))
	bases := func(context.Context) (map[string]nix.Info, error) {
		return map[string]nix.Info{next.Path.Path: base}, nil
	}
	return Copy{Paths: []nix.Info{next}, Bases: bases, Room: math.MaxInt64, Unpackers: []string{kindZstd, kindGzip}}
}

func basesOf(t *testing.T, update Copy) map[string]nix.Info {
	bases, _ := update.Bases(t.Context()) // it never fails
	return bases
}

func TestEachKindOfFrameArrives(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		size   int
		change func(*Sender, *Copy)
		kind   string
		most   int // bytes
	}{
		"delta":                   {1 << 20, func(*Sender, *Copy) {}, kindDelta, 10_000},
		"deltas of a large path":  {2*frameSize + 1<<20, func(*Sender, *Copy) {}, kindDelta, 200_000},
		"no base":                 {1 << 20, func(_ *Sender, c *Copy) { c.Bases = nil }, kindZstd, 2 << 20},
		"no zstd on the host":     {1 << 20, func(_ *Sender, c *Copy) { c.Unpackers = []string{kindGzip} }, kindGzip, 2 << 20},
		"no zstd on this machine": {1 << 20, func(s *Sender, _ *Copy) { s.zstd = "" }, kindGzip, 2 << 20},
		"nothing on the host":     {1 << 20, func(_ *Sender, c *Copy) { c.Unpackers = nil }, kindWhole, 2 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			from, to, sender := newStore(t), newStore(t), NewSender()
			c := update(from, to, tt.size)
			c.Paths[0].Signatures = []string{"cache-1:" + strings.Repeat("A", 86) + "=="}
			tt.change(sender, &c)
			frames, sent := from.frames(sender, c)
			if err := to.receive(frames, sent); err != nil || len(to.missing(c).Paths) > 0 {
				t.Fatalf("the copy has not arrived: %v", err)
			}
			if kind := sent.frames[max(0, len(sent.frames)-2)].kind; kind != tt.kind || len(frames) > tt.most {
				t.Errorf("%d bytes of the kind %s, want at most %d of %s", len(frames), kind, tt.most, tt.kind)
			}
			if got := to.infos(c.Paths[0].Path.Path); fmt.Sprint(got) != fmt.Sprint(c.Paths) {
				t.Errorf("the host records %v, want %v", got, c.Paths)
			}
			if p := sent.progress(); p.Done != Size(c.Paths) || p.Sent != int64(len(frames)) {
				t.Errorf("the progress ends at %+v", p)
			}
		})
	}
}

func TestPackIsMadeOnceForAllHosts(t *testing.T) {
	t.Parallel()
	from, sender := newStore(t), NewSender()
	c := update(from, newStore(t), 1<<20)
	first, _ := from.frames(sender, c)
	from.Client = nix.New(nix.Config{BinDir: t.TempDir()})
	if second, _ := from.frames(sender, c); !bytes.Equal(first, second) {
		t.Error("the second host gets other frames")
	}
}

// The host that had begun a pack is interrupted after its first frame.
func TestSlowAnotherHostCompletesAPack(t *testing.T) {
	t.Parallel()
	from, to, sender := newStore(t), newStore(t), NewSender()
	c := update(from, to, frameSize+1<<20)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	if sender.pack(ctx, from.Client, c.packs(basesOf(t, c))[0], c.receiver(), kindZstd, func(frame) { interrupt() }) == nil {
		t.Fatal("the pack was completed")
	}
	if err := to.receive(from.frames(sender, c)); err != nil || len(to.missing(c).Paths) > 0 {
		t.Errorf("the copy has not arrived: %v", err)
	}
}

func TestDamagedBaseReachesNoStore(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]string{
		"changed": `printf 12345678 | dd of="$1" bs=1 seek=5000 conv=notrunc 2>&1`, "empty": `: >"$1"`, "gone": `rm "$1"`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			from, to := newStore(t), newStore(t)
			c := update(from, to, 1<<20)
			to.shell(`chmod u+w "$1" && `+damage, to.root+basesOf(t, c)[c.Paths[0].Path.Path].Path.Path)
			if err := to.receive(from.frames(NewSender(), c)); !errors.Is(err, ErrBase) || len(to.missing(c).Paths) != 1 {
				t.Errorf("the copy ends with %v, want ErrBase", err)
			}
		})
	}
}

func TestDamageOnThisMachineReachesNoStore(t *testing.T) {
	t.Parallel()
	from, to := newStore(t), newStore(t)
	c := update(from, to, 1<<20)
	file := from.root + c.Paths[0].Path.Path
	from.shell(`chmod u+w "$1" && printf 12345678 | dd of="$1" bs=1 seek=5000 conv=notrunc 2>&1`, file)
	if err := to.receive(from.frames(NewSender(), c)); err == nil || len(to.missing(c).Paths) != 1 {
		t.Errorf("the copy of a changed file ends with %v", err)
	}
	from.shell(`: >"$1"`, file)
	out := newLink(0)
	out.to = io.Discard
	if err := NewSender().write(t.Context(), from.Client, c, out); !errors.Is(err, nix.ErrDamaged) {
		t.Errorf("the copy of an empty file ends with %v", err)
	}
}

// The input ends in the line of each frame, in its data, and after it. Then the next copy completes the store.
func TestSlowCutInEachPartOfTheStream(t *testing.T) {
	t.Parallel()
	from, start, sender := newStore(t), newStore(t), NewSender()
	c := update(from, start, packSize)
	c.Paths = append(c.Paths, from.add("new", append(random(100_000), make([]byte, packSize)...)))
	cuts := map[string][]int64{}
	frames, sent := from.frames(sender, c)
	for _, f := range sent.frames {
		cuts[f.kind] = append(cuts[f.kind], f.at-2)
		if f.size > 0 {
			cuts[f.kind] = append(cuts[f.kind], f.at+f.size/2, f.at+f.size)
		}
	}
	if kinds := strings.Join(slices.Sorted(maps.Keys(cuts)), " "); kinds != "base delta end parts probe raw zstd" {
		t.Fatalf("the copy has the frames %s", kinds)
	}
	for kind, places := range cuts {
		for _, at := range places {
			to := newStore(t)
			to.shell(`cp -a "$1/." "$2"`, start.root, to.root)
			if err := to.receive(frames[:at], sent); err == nil {
				t.Errorf("a cut at %d, in a frame %s, counts as a success", at, kind)
			}
			rest := to.missing(c)
			if err := to.receive(from.frames(sender, rest)); err != nil || len(to.missing(c).Paths) > 0 {
				t.Errorf("after a cut at %d, in a frame %s, the next copy ends with %v", at, kind, err)
			}
		}
	}
}

func TestCutInAWholeStream(t *testing.T) {
	t.Parallel()
	from, to := newStore(t), newStore(t)
	c := Copy{Paths: []nix.Info{from.add("a", random(100_000)), from.add("b", random(100_000))}}
	frames, sent := from.frames(NewSender(), c)
	if err := to.receive(frames[:len(frames)-50_000], sent); err == nil || len(to.missing(c).Paths) != 1 {
		t.Errorf("the copy ends with %v, want an error after one path", err)
	}
}

func TestFullDiskOfThisMachineStopsNoCopy(t *testing.T) {
	from, to := newStore(t), newStore(t)
	c := update(from, to, 1<<20)
	t.Setenv("TMPDIR", "/dev/full")
	frames, sent := from.frames(NewSender(), c)
	t.Setenv("TMPDIR", to.root)
	if err := to.receive(frames, sent); err != nil || len(to.missing(c).Paths) > 0 {
		t.Errorf("the copy has not arrived: %v", err)
	}
}

func TestSlowDiskOfThisMachineFillsUpInALargePath(t *testing.T) {
	t.Parallel()
	from, to, sender := newStore(t), newStore(t), NewSender()
	c := update(from, to, frameSize+1<<20)
	var asked atomic.Int32 // for the base, the first window, its frame and the spool
	sender.hasRoom = func(int64) bool { return asked.Add(1) <= 4 }
	frames, sent := from.frames(sender, c)
	if err := to.receive(frames, sent); err != nil || len(to.missing(c).Paths) > 0 || len(frames) > 2<<20 {
		t.Errorf("the copy has not arrived, or has %d bytes: %v", len(frames), err)
	}
	var st unix.Statfs_t
	if err := unix.Statfs(os.TempDir(), &st); err != nil || fitsInTempDir(int64(st.Blocks)*st.Bsize-reserve+1) {
		t.Errorf("a temporary file may use the reserve: %v", err)
	}
}

// wire is a link to a host that confirms each frame when it has arrived.
type wire struct {
	link *link
	// rate is in bytes per second. The host does nothing until busy.
	rate      int64
	roundTrip time.Duration
	busy      time.Time
}

func (w *wire) Write(b []byte) (int, error) {
	var size int64
	if _, err := fmt.Sscanf(string(b), kindProbe+" %d", &size); err == nil {
		w.busy = time.Now().Add(max(0, time.Until(w.busy)) + time.Duration(size)*time.Second/time.Duration(w.rate))
		time.AfterFunc(time.Until(w.busy)+w.roundTrip, func() { w.link.hear("ok") })
	}
	return len(b), nil
}

func TestWhichLinksAreFast(t *testing.T) {
	t.Parallel()
	const ms, mbit = time.Millisecond, 1e6 / 8
	for name, tt := range map[string]struct {
		rate, copies    int64
		roundTrip, busy time.Duration
		isFast          bool
		most            int64 // bytes
	}{
		"a gigabit":                {1000 * mbit, 1, ms, 0, true, 3 << 20},
		"a host that is busy":      {1000 * mbit, 1, ms, 40 * ms, true, 3 << 20},
		"a gigabit for four hosts": {250 * mbit, 4, ms, 0, false, 9 << 20},
		"an old switch":            {100 * mbit, 1, ms, 0, false, 5 << 20},
		"a slow link nearby":       {20 * mbit, 1, ms, 0, false, 300_000},
		"a distant host":           {1000 * mbit, 1, 50 * ms, 0, false, 100},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newLink(0)
			l.to, l.answers = &wire{link: l, rate: tt.rate, roundTrip: tt.roundTrip, busy: time.Now().Add(tt.busy)}, 1
			if got := l.isFast(t.Context(), func() int64 { return tt.copies }); got != tt.isFast || l.progress().Sent > tt.most {
				t.Errorf("%s: fast: %v, after %d bytes", name, got, l.progress().Sent)
			}
		})
	}
}
