package runner

import (
	"cmp"
	"context"
	"crypto/rand"
	_ "embed" // the scripts
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// copySystem makes sure that the host has all of the system, undamaged and on its disk, and returns how many bytes it sent.
func (r *Runner) copySystem(ctx context.Context, h *host.Host, want system.Wanted, before system.State) (sent int64, err error) {
	if err := cmp.Or(checkProcessor(h, want.Path, before.Machine), checkLocalName(h, before, want.Path)); err != nil {
		return 0, err
	}
	if before.Complete {
		return 0, r.prepareExisting(ctx, h, want, before)
	}
	missing, err := r.findMissing(ctx, h, want)
	if err != nil {
		return 0, err
	}
	if len(missing) > 0 {
		if err := h.Step(ctx, "space.check", h.Limits.Command, func(context.Context) error {
			return checkSpace(h, missing, before)
		}); err != nil {
			return 0, err
		}
		if err := h.Step(ctx, "copy", h.Limits.Copy, func(ctx context.Context) (err error) {
			sent, err = r.send(ctx, h, want.Source, missing)
			return err
		}); err != nil {
			return sent, err
		}
	}
	if nix.IsDerivation(want.Source) {
		if err := r.buildOnHost(ctx, h, want); err != nil {
			return sent, err
		}
	}
	return sent, syncAndCheck(ctx, h, want, before)
}

// prepareExisting protects, repairs and checks a system that is in the store of the host. This machine may not have it.
func (r *Runner) prepareExisting(ctx context.Context, h *host.Host, want system.Wanted, before system.State) error {
	if err := h.Step(ctx, "root.link", h.Limits.Command, func(ctx context.Context) error {
		_, err := rootSystem(ctx, h, want.Path, nil)
		return err
	}); err != nil {
		return err
	}
	drv := ""
	if nix.IsDerivation(want.Source) {
		drv = want.Source
	}
	if _, err := r.repairStore(ctx, h, want, []nix.Path{{Path: want.Path}}, drv); err != nil {
		return err
	}
	return syncAndCheck(ctx, h, want, before)
}

// syncAndCheck waits until the system is on the disk of the host, and checks it there.
func syncAndCheck(ctx context.Context, h *host.Host, want system.Wanted, before system.State) error {
	if _, err := syncStore(ctx, h, want, before); err != nil {
		return err
	}
	return h.Step(ctx, "copy.check", h.Limits.Command, func(ctx context.Context) error {
		return checkSystem(ctx, h, want, before)
	})
}

// findMissing protects the system on the host, repairs what the host has of the closure of want.Source, and returns
// the other paths. If the settings allow that, the host downloads what its own substituters have.
func (r *Runner) findMissing(ctx context.Context, h *host.Host, want system.Wanted) (missing []nix.Path, err error) {
	var closure []nix.Path
	err = h.Step(ctx, "root.link", h.Limits.Command, func(ctx context.Context) (err error) {
		if closure, err = r.cfg.Nix.Closure(ctx, want.Source); err != nil {
			return err
		}
		missing, err = rootSystem(ctx, h, want.Path, closure)
		return err
	})
	if err != nil {
		return nil, err
	}
	// Repair first: Nix cannot import a derivation that needs a damaged one.
	absent := make(map[nix.Path]bool, len(missing))
	for _, p := range missing {
		absent[p] = true
	}
	present := slices.DeleteFunc(slices.Clone(closure), func(p nix.Path) bool { return absent[p] })
	_, err = r.repairStore(ctx, h, want, present, "")
	if s := h.Settings.Substitute; err != nil || len(missing) == 0 || s == nil || !*s {
		return missing, err
	}
	err = h.Step(ctx, "substitute", h.Limits.Copy, func(ctx context.Context) (err error) {
		if err := substitute(ctx, h, missing); err != nil {
			return err
		}
		missing, err = rootSystem(ctx, h, want.Path, closure)
		return err
	})
	return missing, err
}

// checkProcessor refuses a system for another kind of processor than the host's, before it is
// copied. That is only known if the system is on this machine.
func checkProcessor(h *host.Host, path, machine string) error {
	families := map[string]string{ // by the names of Nix and uname; members may run each other's programs
		"x86_64": "x86", "i686": "x86", "i586": "x86", "i486": "x86", "i386": "x86",
		"aarch64": "arm", "armv7l": "arm", "armv6l": "arm", "armv5tel": "arm", "armv8l": "arm",
		"riscv64": "riscv",
	}
	platform := nix.Platform(path)
	cpu, _, _ := strings.Cut(platform, "-")
	wants, has := families[cpu], families[machine]
	if wants == "" || has == "" || wants == has {
		return nil
	}
	return &failure{
		status: tfhosts.CheckRefused,
		err:    fmt.Errorf("the system is built for %s, but the host is %s; nothing was changed", platform, machine),
		hint:   fmt.Sprintf("check whether nixos_conf of %q names the system of another host", h.Name),
	}
}

// rootScript protects the system $1 and the running system from the garbage collector, and prints
// which of the paths on stdin the host does not have. It makes plain links: "nix-store --add-root"
// would need the system to be there already.
//
//go:embed gcroots.sh
var rootScript string

// rootSystem protects the system on the host, and returns the paths of the closure that the host
// does not have.
func rootSystem(ctx context.Context, h *host.Host, path string, closure []nix.Path) ([]nix.Path, error) {
	answer, err := h.Ask(ctx, rootScript, pathList(closure), path)
	if err != nil {
		return nil, fmt.Errorf("adding a garbage collector root on the host: %w", err)
	}
	missing, _ := choose(closure, answer.Words())
	return missing, nil
}

// choose returns the paths of a closure that a host has asked for, each once and in the host's order. others are the words that
// name nothing in the closure. They must not reach the Nix of this machine, whose store has the systems of all nodes.
func choose(closure []nix.Path, asked []string) (chosen []nix.Path, others []string) {
	offered := make(map[string]nix.Path, len(closure))
	for _, p := range closure {
		offered[p.Path] = p
	}
	taken := map[string]bool{}
	for _, word := range asked {
		switch p, isOffered := offered[word]; {
		case !isOffered:
			others = append(others, word)
		case !taken[word]:
			chosen, taken[word] = append(chosen, p), true
		}
	}
	return chosen, others
}

func pathList(paths []nix.Path) []byte {
	var list strings.Builder
	for _, p := range paths {
		list.WriteString(p.Path + "\n")
	}
	return []byte(list.String())
}

// substitute has the host download what its own substituters have. The Nix of the host does that
// with its own settings; during a copy, those of this machine would apply. What it cannot
// download is copied afterwards.
func substitute(ctx context.Context, h *host.Host, missing []nix.Path) error {
	const script = `xargs -r -n 500 nix-store --realise --ignore-unknown --keep-going >/dev/null`
	_, err := h.Ask(ctx, script, pathList(missing))
	if host.ExitCode(err) != 0 {
		h.Warn("substitute", "the host could not download all packages from its binary caches; copying the rest: "+err.Error())
		return nil
	}
	return err
}

func size(paths []nix.Path) int64 {
	var n int64
	for _, p := range paths {
		n += p.NarSize
	}
	return n
}

func mib(n int64) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

// checkSpace compares the missing paths with the free space. A file system needs a little more
// than the bytes: 2 % and 4 KiB for each path are added. Each path has at least one file.
func checkSpace(h *host.Host, missing []nix.Path, before system.State) error {
	need := size(missing)*51/50 + 4096*int64(len(missing))
	var err error
	switch {
	case before.FreeBytes >= 0 && need > before.FreeBytes:
		err = fmt.Errorf("the copy needs %s in /nix/store on the host, but only %s are free", mib(need), mib(before.FreeBytes))
	case before.FreeInodes >= 0 && int64(len(missing)) > before.FreeInodes:
		err = fmt.Errorf("the copy needs at least %d free inodes in /nix/store on the host, but there are only %d", len(missing), before.FreeInodes)
	default:
		return nil
	}
	return &failure{status: tfhosts.CopyFailed, err: err, hint: freeSpace(h)}
}

func freeSpace(h *host.Host) string {
	return "free some space: " + h.SSHRoot("nix-collect-garbage --delete-older-than 14d")
}

// receiveScript serves the host's store on its input and output. It records its process ID and the
// name of the copy, $1, for stalecopy.sh. The copy also works if that cannot be written.
//
//go:embed receive.sh
var receiveScript string

//go:embed stalecopy.sh
var staleCopyScript string

// send copies the closure of a path and returns the number of bytes. It tries again after a lost
// connection, and once if the garbage collector of the host removed a path in the meantime.
func (r *Runner) send(ctx context.Context, h *host.Host, path string, missing []nix.Path) (sent int64, err error) {
	total := size(missing)
	for retried := false; ; {
		conn := h.Conn()
		n, err := r.sendOver(ctx, h, conn, path, func(done int64) {
			h.Event(tfhosts.Event{Kind: tfhosts.EventBytes, Op: "copy", Done: min(sent+done, total), Total: total})
		})
		sent += n
		switch {
		case err == nil, ctx.Err() != nil:
			return sent, err
		case host.Lost(conn, err):
			h.Notice("copy", "the connection was lost; the copy continues when the host can be reached again")
			if err := h.Reconnect(ctx, conn); err != nil {
				return sent, err
			}
			continue
		case !retried && errors.Is(err, nix.ErrPathLost):
			retried = true
			h.Notice("copy", "the host removed a path during the copy; copying again")
			continue
		}
		// Nix may fail after a complete copy.
		if _, invalid := h.Ask(ctx, `nix-store --check-validity "$1"`, nil, path); invalid == nil {
			return sent, nil
		}
		return sent, copyFailure(ctx, h, err, missing)
	}
}

// sendOver copies the closure of a path over one connection, and stops an older copy that blocks this one.
func (r *Runner) sendOver(ctx context.Context, h *host.Host, conn *remote.Conn, path string, progress func(done int64)) (int64, error) {
	name := rand.Text()
	var sent atomic.Int64
	var watch sync.WaitGroup
	defer watch.Wait()
	watchCtx, stop := context.WithCancel(ctx)
	defer stop()
	watch.Go(func() { endStaleCopy(watchCtx, h, conn, name, &sent) })
	return r.cfg.Nix.Copy(ctx, nix.CopyRequest{
		Path: path,
		Dial: func(ctx context.Context) (io.ReadWriteCloser, error) {
			return conn.Stream(ctx, host.Command(receiveScript, name))
		},
		Progress: func(done int64) {
			sent.Store(done)
			progress(done)
		},
	})
}

// endStaleCopy waits until the copy has not moved for 10 to 15 s. Then it stops a copy of an
// earlier deployer that is still running on the host and may block this one.
func endStaleCopy(ctx context.Context, h *host.Host, conn *remote.Conn, name string, sent *atomic.Int64) {
	last := int64(0)
	for still := 0; still < 3; still++ {
		if !host.Pause(ctx, 5*time.Second) {
			return
		}
		if now := sent.Load(); now != last {
			last, still = now, 0
		}
	}
	cmd := host.Command(staleCopyScript, name)
	cmd.Timeout = 2 * time.Minute
	if res, err := conn.Run(ctx, cmd); err == nil && len(res.Stdout) > 0 {
		h.Warn("copy", "stopped a leftover copy from an earlier deploy that was blocking this one")
	}
}

// deletePartialScript deletes those of the paths on stdin that a failed copy left incomplete.
// Otherwise, a full disk would stay full.
//
//go:embed deletepartial.sh
var deletePartialScript string

func copyFailure(ctx context.Context, h *host.Host, err error, missing []nix.Path) error {
	if errors.Is(err, remote.ErrBecome) || !strings.Contains(err.Error(), "No space left on device") {
		return err
	}
	free := ""
	if s, err := system.Observe(ctx, h, "observe", ""); err == nil {
		free = mib(s.FreeBytes)
		if s.FreeInodes >= 0 { // without free inodes, a disk is full although it has free space
			free += fmt.Sprintf(", %d inodes", s.FreeInodes)
		}
		free = " (" + free + " free)"
	}
	f := &failure{status: tfhosts.CopyFailed, err: fmt.Errorf("the host's disk is full%s: %w", free, err), hint: freeSpace(h)}
	if _, err := h.Ask(ctx, deletePartialScript, pathList(missing)); err != nil {
		f.err = fmt.Errorf("%w; the incomplete copy could not be removed: %w", f.err, err)
	}
	return f
}

// realiseScript builds a derivation and prints the end of the log, which may be too long for
// an answer.
const realiseScript = `
exec 4>&2
code=$({ { nix-store --realise "$@" 2>&1 >/dev/null; echo $? >&3; } | tail -c 65536 >&4; } 3>&1)
exit "$code"`

// realise builds a derivation on the host. With -L, it reports each line of the log at once.
func (r *Runner) realise(ctx context.Context, h *host.Host, drv string) error {
	options, err := r.cfg.Nix.HostOptions(ctx)
	if err != nil {
		return err
	}
	cmd := host.Command(realiseScript, append(options, drv)...)
	if r.cfg.Nix.ShowsBuildLogs() {
		cmd = host.Command(`nix-store --realise "$@" 2>&1 >/dev/null`, cmd.Args...)
		cmd.Stdout = lines.New(func(line []byte) error {
			h.Notice("build.log", nix.WithoutColours(strings.TrimRight(string(line), "\r\n")))
			return nil
		})
	}
	_, err = h.AskCommand(ctx, cmd)
	failed, ok := errors.AsType[*host.ScriptError](err)
	if !ok {
		return err
	}
	log := nix.WithoutColours(string(failed.Stderr))
	return &failure{
		status: tfhosts.BuildFailed, err: fmt.Errorf("building %q on the host: %s", drv, cmp.Or(nix.FirstError(log), host.Tail([]byte(log), 1), "see the log above")),
		log: tfhosts.LastLines(log, 20),
	}
}

// buildOnHost builds the system on the host, and reports which packages it changes there. They
// cannot be compared earlier, because no other machine has the new system.
func (r *Runner) buildOnHost(ctx context.Context, h *host.Host, want system.Wanted) error {
	if _, err := r.repairStore(ctx, h, want, nil, want.Source); err != nil {
		return err
	}
	if err := h.Step(ctx, "build", h.Limits.Build, func(ctx context.Context) error { return r.realise(ctx, h, want.Source) }); err != nil {
		return err
	}
	closures, err := system.Closures(ctx, h, want.Path)
	if err != nil {
		if ctx.Err() == nil {
			h.Warn("diff.closure", "cannot list the changed packages: "+err.Error())
		}
		return nil
	}
	diff := nix.Diff(closures[0].Paths, closures[1].Paths)
	diff.Old, diff.New = closures[0].System, closures[1].System
	h.Event(tfhosts.Event{Kind: tfhosts.EventDiff, Op: "diff.closure", Message: diff.Old + " -> " + diff.New, Diff: &diff})
	return nil
}

// checkScript exits with 0 if the store has all of $1 and it is a NixOS system.
const checkScript = `
nix-store --check-validity "$1" || exit 3
[ -x "$1/bin/switch-to-configuration" ] || { echo "it has no bin/switch-to-configuration"; exit 4; }
[ -e "$1/nixos-version" ] || { echo "it has no nixos-version"; exit 4; }
[ ! -h "$1/nixos-version" ] || { unwrap "$1" && [ "$base" = "$1" ]; } || { echo "it only has links to $base; deploy that path"; exit 4; }
`

//go:embed bootspace.sh
var bootSpaceScript string

//go:embed keepbooted.sh
var keepBootedScript string

// checkSystem checks that the host has the system, that it is for this host, and that it fits on the boot partition.
func checkSystem(ctx context.Context, h *host.Host, want system.Wanted, before system.State) error {
	script := system.Systems + system.BootDefault + checkScript + fitScript
	if want.Goal == system.Switch || want.Goal == system.Boot {
		script += keepBootedScript
	}
	if want.Goal != system.Test {
		script += bootSpaceScript
	}
	answer, err := h.Ask(ctx, script, nil, want.Path, before.Specialisation, before.DefaultSpecialisation)
	if err == nil {
		return checkFit(h, before, string(answer))
	}
	reason := host.Tail([]byte(answer), 1)
	switch host.ExitCode(err) {
	case 0:
		return err
	case 4:
		return &failure{status: tfhosts.CheckRefused, err: fmt.Errorf("%s is not a NixOS system: %s", want.Path, reason), hint: "correct nixos_conf"}
	case 5:
		return &failure{
			status: tfhosts.CheckRefused, err: fmt.Errorf("%s; nothing was changed", reason),
			hint: "delete old generations, then their kernels in /boot: " + h.SSHRoot("nix-collect-garbage --delete-older-than 14d") +
				" && " + h.SSHRoot("/run/current-system/bin/switch-to-configuration boot") +
				"; to keep fewer generations, set configurationLimit of the boot loader",
		}
	}
	return &failure{status: tfhosts.CopyFailed, err: fmt.Errorf("the copy has finished, but parts of %s are missing on the host", want.Path)}
}
