package runner

import (
	"cmp"
	"context"
	_ "embed" // the scripts
	"errors"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
	"fediversity.eu/tf-hosts/runner/transfer"
)

var (
	//go:embed damaged.sh
	damagedScript string
	//go:embed sync.sh
	syncScript string
)

// repairUnbooted repairs a system that the host has already but has not booted yet. It reports whether anything was
// damaged. The boot loader then has to be installed again, because it adds the secrets to the initrd.
func (r *Runner) repairUnbooted(ctx context.Context, h *host.Host, want system.Wanted, before system.State) (bool, error) {
	if !before.Has(want) || before.Running == want.Path && len(before.Pending) == 0 {
		return false, nil
	}
	inStore, err := r.repairStore(ctx, h, want, before, []nix.Path{{Path: want.Path}}, "")
	if err != nil {
		return false, err
	}
	inBoot := false
	err = h.Step(ctx, "copy.sync", h.Limits.Copy, func(ctx context.Context) (err error) {
		inBoot, _, err = syncStore(ctx, h, want, before, "")
		return err
	})
	return inStore || inBoot, err
}

// repairStore repairs the paths that the host has, and what it has for the build of drv, which may be empty. It reports
// whether any of them were damaged. This machine sends those in the closure of want.Source, and the host downloads or builds
// the others.
func (r *Runner) repairStore(ctx context.Context, h *host.Host, want system.Wanted, before system.State, paths []nix.Path, drv string) (bool, error) {
	var damaged []string
	err := h.Step(ctx, "copy.verify", h.Limits.Copy, func(ctx context.Context) (err error) {
		damaged, err = findDamaged(ctx, h, paths, drv)
		return err
	})
	if err != nil || len(damaged) == 0 {
		return false, err
	}
	h.Warn("copy.repair", "repairing damaged paths in the host's Nix store, as a power cut leaves them: "+tfhosts.SomeOf(damaged))
	return true, h.Step(ctx, "copy.repair", h.Limits.Copy, func(ctx context.Context) error {
		offered, err := r.sendable(ctx, want)
		if err != nil {
			return err
		}
		here, others := choose(offered, damaged)
		if len(here) > 0 {
			if err := r.sendAgain(ctx, h, here, before); err != nil {
				return err
			}
		}
		var options []string
		if nix.IsDerivation(want.Source) { // the address of a cache may contain a password, which only a host that builds needs
			if options, err = r.cfg.Nix.HostOptions(ctx); err != nil {
				return err
			}
		}
		output, err := h.Ask(ctx, `xargs -r nix-store --repair-path "$@" 2>&1 | tail -n 3`, []byte(strings.Join(others, "\n")), options...)
		if err == nil {
			damaged, err = findDamaged(ctx, h, paths, drv) // Nix may report a repair that it has not made
		}
		if err != nil || len(damaged) == 0 {
			return err
		}
		hint := tfhosts.Say("give the host a binary cache that has these paths, or delete them there with nix-store --delete; then run the same command again")
		if want.Source == "" {
			hint = tfhosts.Advise("a rollback or a reboot sends nothing; to send the paths, put this system into your setup and deploy it",
				tfhosts.Cmd("apply", "--on", h.Name, "--redeploy", h.Name))
		}
		return &failure{
			status: tfhosts.CopyFailed, hint: hint, log: tfhosts.LastLines(string(output), 3),
			err: fmt.Errorf("the host cannot download or build these damaged paths of its Nix store: %s; nothing was activated", tfhosts.SomeOf(damaged)),
		}
	})
}

// sendable returns the paths that the host may get for a system, as far as this machine has them.
func (r *Runner) sendable(ctx context.Context, want system.Wanted) ([]nix.Path, error) {
	if want.Source == "" {
		return nil, nil
	}
	if here, err := r.cfg.Nix.Valid(ctx, []string{want.Source}); err != nil || len(here) == 0 {
		return nil, err
	}
	return r.cfg.Nix.Closure(ctx, want.Source)
}

// findDamaged returns the store paths that the host claims to be damaged. They can be any paths.
func findDamaged(ctx context.Context, h *host.Host, paths []nix.Path, drv string) ([]string, error) {
	if len(paths) == 0 && drv == "" {
		return nil, nil
	}
	answer, err := h.Ask(ctx, damagedScript, pathList(paths), drv)
	if err == nil {
		err = nix.CheckStorePaths(answer.Words()...)
	}
	if err != nil {
		return nil, fmt.Errorf("verifying the host's Nix store: %w", err)
	}
	return answer.Words(), nil
}

// sendAgain replaces paths on the host with those of this machine.
func (r *Runner) sendAgain(ctx context.Context, h *host.Host, chosen []nix.Path, before system.State) error {
	paths, err := r.infosOf(ctx, chosen)
	if err == nil {
		all := func(context.Context) ([]nix.Info, error) { return paths, nil }
		err = r.send(ctx, h, transfer.Copy{Paths: paths, Unpackers: before.Unpackers, Repair: true}, all, new(tfhosts.Verdict))
	}
	if err != nil {
		return fmt.Errorf("sending damaged paths again: %w", err)
	}
	return nil
}

// syncStore waits until the host's store is on its disk, and reports whether it had to repair a file on the boot partition. To save a round trip, it then
// runs another script, which may be "". Unless the sync has failed, it returns what Host.Ask would for that script.
func syncStore(ctx context.Context, h *host.Host, want system.Wanted, before system.State, next string, args ...string) (repaired bool, _ host.Answer, _ error) {
	answer, err := h.Ask(ctx, syncThen+next, nil, append([]string{before.BootID, systemToBoot(want)}, args...)...)
	return readSync(h, answer, err)
}

var syncThen = syncScript + "echo synced; shift 2\n\n"

// systemToBoot returns the wanted system if the host is going to boot it, or "".
func systemToBoot(want system.Wanted) string {
	if want.Goal == system.Switch || want.Goal == system.Boot {
		return want.Path
	}
	return ""
}

// readSync returns the results of syncStore for those of its request.
func readSync(h *host.Host, answer host.Answer, err error) (repaired bool, _ host.Answer, _ error) {
	files, rest, isSynced := strings.Cut("\n"+string(answer), "\nsynced\n")
	switch {
	case isSynced:
	case host.ExitCode(err) == 3:
		return false, "", errors.New("the host restarted during the copy, which may have damaged it; nothing was activated")
	case host.ExitCode(err) != 0: // this exit code is not that of the next script
		return false, "", errors.New("writing the system to the host's disk: " + err.Error())
	default:
		return false, "", fmt.Errorf("writing the system to the host's disk: %w", cmp.Or(err, host.ErrIncomplete))
	}
	if files != "" {
		h.Warn("copy.sync", "repaired damaged files of the boot loader: "+tfhosts.SomeOf(strings.Fields(files)))
	}
	return files != "", host.Answer(rest), err
}
