package runner

import (
	"cmp"
	"context"
	_ "embed" // the scripts
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
	"fediversity.eu/tf-hosts/runner/transfer"
)

// Copied describes a copy that was made before the deploy began.
type Copied struct {
	// Sent and Arrived are for tfhosts.Verdict.BytesCopied and BytesArrived.
	Sent, Arrived int64

	seconds float64
	// system is in the store of the host, and cannot be damaged as long as the host has this boot.
	system, bootID string
	// timeout is the error of a copy that has used up its time.
	timeout error
}

// CopyAhead brings req.Built into the store of the host, and changes nothing that runs or boots there. Pass the result to Deploy, which
// continues a copy that has failed, and reports why.
func (r *Runner) CopyAhead(ctx context.Context, req Request) Copied {
	h := r.host(req)
	defer h.Keep()
	defer h.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "copy.done"})
	if h.Connect(ctx) != nil {
		return Copied{}
	}
	want := system.Wanted{Path: req.Built, Source: req.Built}
	before, err := r.stateForCopy(ctx, h, want)
	takesCopy := before.HasNix && !before.Complete && !before.CallsItselfInstaller
	if err != nil || !takesCopy || checkHost(h, want, before) != nil {
		return Copied{}
	}
	var v tfhosts.Verdict
	err = r.fillStore(ctx, h, want, before, &v)
	copied := Copied{Sent: v.BytesCopied, Arrived: v.BytesArrived, seconds: h.Seconds["copy"]}
	if step, ok := errors.AsType[*host.StepError](err); ok && step.Op == "copy" && step.Limit > 0 {
		copied.timeout = err
	} else if err == nil {
		copied.system = want.Path
		copied.bootID = before.BootID
	}
	return copied
}

// copySystem makes sure that the host has all of the system, undamaged and on its disk. It adds the bytes to the verdict.
func (r *Runner) copySystem(ctx context.Context, h *host.Host, want system.Wanted, before system.State, ahead Copied, v *tfhosts.Verdict) error {
	if err := cmp.Or(checkHost(h, want, before), ahead.timeout); err != nil {
		return err
	}
	isThere := before.Complete && ahead.system == want.Path && ahead.bootID == before.BootID
	if !isThere {
		if err := r.fillStore(ctx, h, want, before, v); err != nil {
			return err
		}
	}
	return syncAndCheck(ctx, h, want, before)
}

// checkHost refuses a system that is for another host, before anything is sent.
func checkHost(h *host.Host, want system.Wanted, before system.State) error {
	return cmp.Or(checkProcessor(h, want.Path, before.Machine), checkLocalName(h, before, want.Path))
}

// fillStore protects the system on the host, repairs what the host has of it, and adds the rest: the host downloads what its own binary
// caches have, and gets the other paths from this machine.
func (r *Runner) fillStore(ctx context.Context, h *host.Host, want system.Wanted, before system.State, v *tfhosts.Verdict) error {
	if before.Complete {
		return r.repairExisting(ctx, h, want, before)
	}
	var closure []nix.Path
	var missing []nix.Info
	running := r.runningPaths(ctx, h, before.Running)
	ask := func(ctx context.Context) error {
		paths, err := rootSystem(ctx, h, want.Path, without(closure, running))
		if err == nil {
			missing, err = r.infosOf(ctx, paths)
		}
		return err
	}
	if err := h.Step(ctx, "root.link", h.Limits.Command, func(ctx context.Context) (err error) {
		if closure, err = r.cfg.Nix.Closure(ctx, want.Source); err != nil {
			return err
		}
		return ask(ctx)
	}); err != nil {
		return err
	}
	// Repair first: Nix cannot import a derivation that needs a damaged one.
	suspects := suspectsAmong(neededBy(missing, want.Source), running, before)
	if _, err := r.repairStore(ctx, h, want, before, suspects, ""); err != nil {
		return err
	}
	wanted := transfer.Size(missing)
	if len(missing) > 0 {
		if err := h.Step(ctx, "space.check", h.Limits.Command, func(context.Context) error { return checkSpace(h, missing, before) }); err != nil {
			return err
		}
	}
	if _, isSilent := r.silentCaches.Load(h.Name); wanted > transfer.Small && h.Settings.Substitutes() && !isSilent {
		if err := h.Step(ctx, "substitute", h.Limits.Copy, func(ctx context.Context) error {
			if err := r.substitute(ctx, h, missing); err != nil {
				return err
			}
			return ask(ctx)
		}); err != nil {
			return err
		}
	}
	if len(missing) > 0 {
		c := transfer.Copy{Paths: missing, Unpackers: before.Unpackers, Room: room(before, wanted)}
		askAgain := func(ctx context.Context) ([]nix.Info, error) {
			clear(running) // a path that was built twice can have other references on the host
			err := ask(ctx)
			return missing, err
		}
		if err := h.Step(ctx, "copy", h.Limits.Copy, func(ctx context.Context) error { return r.send(ctx, h, c, askAgain, v) }); err != nil {
			return err
		}
	}
	v.BytesArrived += wanted
	if nix.IsDerivation(want.Source) {
		return r.buildOnHost(ctx, h, want, before)
	}
	return nil
}

// suspectsAmong returns those of some paths on a host that a power cut may have damaged. As in damaged.sh, the paths of the running system count
// as whole, except for that system itself, and for a kernel or an initrd that the host may not have booted.
func suspectsAmong(present []nix.Path, running map[string]bool, before system.State) []nix.Path {
	if len(before.Pending)+len(before.Unbooted) > 0 || before.Running != before.Profile {
		return present
	}
	return slices.DeleteFunc(present, func(p nix.Path) bool { return running[p.Path] && p.Path != before.Running })
}

// neededBy returns the other paths that the missing paths of a closure refer to. Together with what they need, those are the rest of it.
func neededBy(missing []nix.Info, top string) (present []nix.Path) {
	isMissing := map[string]bool{}
	needed := map[string]bool{top: true}
	for _, p := range missing {
		isMissing[p.Path.Path] = true
		for _, ref := range p.References {
			needed[ref] = true
		}
	}
	for _, path := range tfhosts.SortedNames(needed) {
		if !isMissing[path] {
			present = append(present, nix.Path{Path: path})
		}
	}
	return present
}

// infosOf returns the records of paths that this machine should have.
func (r *Runner) infosOf(ctx context.Context, paths []nix.Path) ([]nix.Info, error) {
	if len(paths) == 0 {
		return nil, nil
	}
	infos, err := r.cfg.Nix.Infos(ctx, strings.Fields(string(pathList(paths))))
	if err == nil && len(infos) != len(paths) {
		err = errors.New("parts of the system are no longer in the Nix store of this machine")
	}
	return infos, err
}

// repairExisting protects and repairs a system that is in the store of the host. This machine may not have it.
func (r *Runner) repairExisting(ctx context.Context, h *host.Host, want system.Wanted, before system.State) error {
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
	_, err := r.repairStore(ctx, h, want, before, []nix.Path{{Path: want.Path}}, drv)
	return err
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
	wants := families[cpu]
	has := families[machine]
	if wants == "" || has == "" || wants == has {
		return nil
	}
	return &failure{
		status: tfhosts.CheckRefused,
		err:    fmt.Errorf("the system is built for %s, but the host is %s; nothing was changed", platform, machine),
		hint:   tfhosts.Say(fmt.Sprintf("check whether nixos_conf of %q names the system of another host", h.Name)),
	}
}

// rootScript protects the system $1 from the garbage collector, and prints which of the paths on stdin the host does not have. It makes a
// plain link: "nix-store --add-root" would need the system to be there already. It leaves the roots of an activation alone, because
// another run may have the lock; see checkScript.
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
			chosen = append(chosen, p)
			taken[word] = true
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

//go:embed substitute.sh
var substituteScript string

// substitute has the host download what its own substituters have. The Nix of the host does that with its own settings. What it cannot
// download is copied afterwards.
func (r *Runner) substitute(ctx context.Context, h *host.Host, missing []nix.Info) error {
	_, err := h.Ask(ctx, substituteScript, pathList(pathsOf(missing)), missing[0].Path.Path, host.Seconds(max(time.Second, h.Limits.Copy/2)))
	switch code := host.ExitCode(err); {
	case code == 3:
		r.silentCaches.Store(h.Name, true)
		h.Notice("substitute.skip", `a binary cache of the host does not answer in time, so the paths come from this machine; "substitute": false skips the attempt`)
	case code != 0:
		h.Warn("substitute", "the host could not download all packages from its binary caches; copying the rest: "+err.Error())
	default:
		return err
	}
	return nil
}

func pathsOf(infos []nix.Info) (paths []nix.Path) {
	for _, p := range infos {
		paths = append(paths, p.Path)
	}
	return paths
}

func mib(n int64) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

// checkSpace compares the missing paths with the free space. A file system needs a little more
// than the bytes: 2 % and 4 KiB for each path are added. Each path has at least one file.
func checkSpace(h *host.Host, missing []nix.Info, before system.State) error {
	need := transfer.Size(missing)*51/50 + 4096*int64(len(missing))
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

func freeSpace(h *host.Host) tfhosts.Hint {
	return tfhosts.Advise("free some space", collectGarbage(h))
}

func collectGarbage(h *host.Host) tfhosts.Command {
	return h.Exec("nix-collect-garbage", "--delete-older-than", "14d")
}

// room returns transfer.Copy.Room: half of what is free after a copy of some bytes.
func room(before system.State, wanted int64) int64 {
	if before.FreeBytes < 0 {
		return math.MaxInt64
	}
	return (before.FreeBytes - wanted) / 2
}

// send sends paths until the host has all of them, and adds the bytes to the verdict. It continues with those that are still missing after
// a lost connection, without deltas if a base is damaged, and once if the garbage collector of the host has removed a path.
func (r *Runner) send(ctx context.Context, h *host.Host, c transfer.Copy, missing func(context.Context) ([]nix.Info, error), v *tfhosts.Verdict) (err error) {
	total := transfer.Size(c.Paths)
	sentBefore := v.BytesCopied
	if !c.Repair {
		c.Bases = func(ctx context.Context) (map[string]nix.Info, error) {
			return transfer.FindBases(ctx, h.Conn(), r.cfg.Nix, c.Paths)
		}
	}
	for wasCollected := false; len(c.Paths) > 0; {
		conn := h.Conn()
		done := max(0, total-transfer.Size(c.Paths))
		sent, failed := r.cfg.Sender.Send(ctx, h, r.cfg.Nix, c, func(p transfer.Progress) {
			h.Event(tfhosts.Event{Kind: tfhosts.EventBytes, Op: "copy", Done: min(done+p.Done, total), Total: total, Sent: v.BytesCopied - sentBefore + p.Sent})
		})
		v.BytesCopied += sent.Sent
		switch {
		case failed == nil, ctx.Err() != nil:
			return failed
		case host.Lost(conn, failed):
			h.Notice("copy", "the connection was lost; the copy continues when the host can be reached again")
			err = h.Reconnect(ctx, conn)
		case errors.Is(failed, transfer.ErrBase) && c.Bases != nil:
			c.Bases = nil
			h.Warn("copy", failed.Error()+"; sending the rest without them; to look for damage: "+h.SSHRoot("nix-store --verify --check-contents").String())
		case !wasCollected && strings.Contains(failed.Error(), "is not valid"):
			wasCollected = true
			h.Notice("copy", "the host removed a path during the copy; copying again")
		default:
			return copyFailure(ctx, h, failed, c.Paths)
		}
		if err == nil {
			c.Paths, err = missing(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deletePartialScript deletes those of the paths on stdin that a failed copy left incomplete.
// Otherwise, a full disk would stay full.
//
//go:embed deletepartial.sh
var deletePartialScript string

func copyFailure(ctx context.Context, h *host.Host, err error, missing []nix.Info) error {
	if failed, ok := errors.AsType[*host.ScriptError](err); ok {
		log := nix.WithoutColours(string(failed.Stderr))
		_, reason, _ := strings.Cut(log, "error:")
		err = fmt.Errorf("the host refuses the copy: %s", tfhosts.Printable(host.Tail([]byte(cmp.Or(strings.TrimSpace(reason), err.Error())), 4)))
	}
	if errors.Is(err, nix.ErrDamaged) || strings.Contains(err.Error(), "hash mismatch") {
		return &failure{status: tfhosts.CopyFailed, err: err, hint: tfhosts.Advise("repair the store of this machine", tfhosts.Shell("nix-store --verify --check-contents --repair"))}
	}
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
	if _, err := h.Ask(ctx, deletePartialScript, pathList(pathsOf(missing))); err != nil {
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
			h.Notice("build.log", nix.WithoutColours(tfhosts.ShortLine(strings.TrimRight(string(line), "\r\n"))))
			return nil
		})
	}
	_, err = h.AskCommand(ctx, cmd)
	failed, ok := errors.AsType[*host.ScriptError](err)
	if !ok {
		return err
	}
	log := nix.WithoutPages(nix.WithoutColours(string(failed.Stderr)))
	hint := nix.HintOfCache(log)
	if strings.Contains(log, "No space left on device") {
		hint = freeSpace(h)
	}
	return &failure{
		status: tfhosts.BuildFailed, err: fmt.Errorf("building %q on the host: %s", drv, cmp.Or(nix.FirstError(log), host.Tail([]byte(log), 1), "see the log above")),
		log: tfhosts.LastLines(log, 20), hint: hint.Advise("to see the whole log, build the system on the host", h.SSHRoot("nix-store --realise "+drv)),
	}
}

// buildOnHost builds the system on the host, and reports which packages it changes there. They
// cannot be compared earlier, because no other machine has the new system.
func (r *Runner) buildOnHost(ctx context.Context, h *host.Host, want system.Wanted, before system.State) error {
	if _, err := r.repairStore(ctx, h, want, before, nil, want.Source); err != nil {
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
	diff.Old = closures[0].System
	diff.New = closures[1].System
	h.Event(tfhosts.Event{Kind: tfhosts.EventDiff, Op: "diff.closure", Message: diff.Old + " -> " + diff.New, Diff: &diff})
	return nil
}

// checkScript gives the system $1 the root of an activation. It exits with 0 if the store has all of $1 and it is a
// NixOS system.
const checkScript = `
roots=/nix/var/nix/gcroots/tf-hosts
ln -sfn "$1" "$roots/new" || exit 6
[ ! "$roots/copied" -ef "$1" ] || rm -f "$roots/copied"
nix-store --check-validity "$1" || exit 3
[ -x "$1/bin/switch-to-configuration" ] || { echo "it has no bin/switch-to-configuration"; exit 4; }
[ -e "$1/nixos-version" ] || { echo "it has no nixos-version"; exit 4; }
[ ! -h "$1/nixos-version" ] || { unwrap "$1" && [ "$base" = "$1" ]; } || { echo "it only has links to $base; deploy that path"; exit 4; }
`

//go:embed bootspace.sh
var bootSpaceScript string

//go:embed keepbooted.sh
var keepBootedScript string

// checksOf returns the script of syncAndCheck. Its arguments are the system, and the specialisations that the host runs and boots.
func checksOf(want system.Wanted) string {
	script := checkScript + fitScript
	if want.Goal == system.Switch || want.Goal == system.Boot {
		script += keepBootedScript
	}
	if want.Goal != system.Test {
		script += bootSpaceScript
	}
	return script
}

// earlyCheck returns a script that does the work of syncAndCheck in the first request of a deploy, or "" if the copy is not complete. If
// the host has the system already, or has a record of an activation, the script ends at once. Unless it passes, syncAndCheck asks again.
func (c Copied) earlyCheck(want system.Wanted) string {
	if c.system != want.Path || want.Goal == system.DryActivate {
		return ""
	}
	args := shellescape.QuoteCommand([]string{c.bootID, systemToBoot(want), want.Path}) + ` "$special" "$default_special"`
	return `for file in "$COPIES"*; do [ ! -e "$file" ] && [ "$1" != "$profile" ] || exit 0; done` +
		"\n(\nset -- " + args + "\n\n" + syncThen + checksOf(want) + "\n) && echo passed\nexit 0\n"
}

// syncAndCheck waits until the system is on the disk of the host. It then checks that the system is complete, that it is for this host, and that it
// fits on the boot partition.
func syncAndCheck(ctx context.Context, h *host.Host, want system.Wanted, before system.State) error {
	var answer host.Answer
	var failed error
	if err := h.Step(ctx, "copy.sync", h.Limits.Copy, func(ctx context.Context) error {
		if early, hasPassed := strings.CutSuffix(string(before.Rest), "passed\n"); hasPassed {
			_, answer, failed = readSync(h, host.Answer(early), nil)
			return failed
		}
		_, answer, failed = syncStore(ctx, h, want, before, system.Systems+system.BootDefault+checksOf(want), want.Path, before.Specialisation, before.DefaultSpecialisation)
		if host.ExitCode(failed) != 0 {
			return nil
		}
		return failed
	}); err != nil {
		return err
	}
	return h.Step(ctx, "copy.check", h.Limits.Command, func(context.Context) error { return checkSystem(h, want, before, answer, failed) })
}

// checkSystem judges the answer of checkScript. err is nil or its exit code.
func checkSystem(h *host.Host, want system.Wanted, before system.State, answer host.Answer, err error) error {
	if err == nil {
		return checkFit(h, before, string(answer))
	}
	reason := host.Tail([]byte(answer), 1)
	switch host.ExitCode(err) {
	case 4:
		return &failure{status: tfhosts.CheckRefused, err: fmt.Errorf("%s is not a NixOS system: %s", want.Path, reason), hint: tfhosts.Say("correct nixos_conf")}
	case 6:
		return fmt.Errorf("adding a garbage collector root on the host: %w", err)
	case 5:
		return &failure{
			status: tfhosts.CheckRefused, err: fmt.Errorf("%s; nothing was changed", reason),
			hint: tfhosts.Advise("delete old generations", collectGarbage(h)).
				Advise("then their kernels in /boot", h.Exec("/run/current-system/bin/switch-to-configuration", "boot")).
				Say("to keep fewer generations, set configurationLimit of the boot loader"),
		}
	}
	return &failure{status: tfhosts.CopyFailed, err: fmt.Errorf("the copy has finished, but parts of %s are missing on the host", want.Path)}
}
