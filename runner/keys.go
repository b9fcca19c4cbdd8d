package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/keys"
	"fediversity.eu/tf-hosts/runner/system"
)

// checkSources fails if the source of a key has failed. With "--allow unread-key", it instead leaves the key out of the deploy, if the host has it and
// is not going to lose it.
func checkSources(ctx context.Context, h *host.Host) error {
	unread := keys.Unread(h.Keys)
	if len(unread) == 0 {
		return nil
	}
	const fix = "fix the source of the key, then run the same command again"
	refuse := func(why string, hint tfhosts.Hint) error {
		return &failure{status: tfhosts.CheckRefused, err: errors.New(listChanges(unread) + why + "; nothing was changed"), hint: hint}
	}
	if !h.Settings.Allows(tfhosts.AllowUnreadKey) {
		return refuse("", tfhosts.Say(fix).Advise("to leave the key as the host has it, add", tfhosts.Allow(tfhosts.AllowUnreadKey, h.Name)))
	}
	if err := h.Connect(ctx); err != nil {
		return err
	}
	changes, err := keys.Compare(ctx, h)
	if err != nil {
		return err
	}
	for _, f := range h.Keys {
		switch {
		case f.Err == nil:
		case slices.ContainsFunc(changes, func(c tfhosts.KeyChange) bool { return c.Name == f.Name }):
			return refuse("; the host does not have "+f.Path+" either", tfhosts.Say(fix))
		case mayReboot(h, goalOf(h.Settings)) && strings.HasPrefix(f.Path, "/run/"):
			return refuse("; a reboot would remove "+f.Path, tfhosts.Say("deploy without --reboot and reboot_if_needed, or "+fix))
		default:
			h.Warn("keys.compare", fmt.Sprintf("key %s stays as the host has it: %v", f.Name, f.Err))
		}
	}
	h.Keys = slices.DeleteFunc(slices.Clone(h.Keys), func(f tfhosts.KeyFile) bool { return f.Err != nil })
	return nil
}

func listChanges(changes []tfhosts.KeyChange) string {
	var parts []string
	for _, c := range changes {
		parts = append(parts, c.String())
	}
	return strings.Join(parts, "; ")
}

// deployKeys updates the keys of a host, whichever system it runs.
func deployKeys(ctx context.Context, h *host.Host, v *tfhosts.Verdict) error {
	v.OnlyKeys = true
	if err := checkSources(ctx, h); err != nil {
		return err
	}
	before, err := observe(ctx, h, system.Wanted{Path: "/run/current-system"}, v)
	if err != nil {
		return err
	}
	changes, err := keys.Compare(ctx, h)
	if err != nil {
		return err
	}
	if len(changes) == 0 && len(before.Units.Broken) == 0 && !before.ScriptFailed {
		if again, err := checkExisting(ctx, h, system.Wanted{Path: before.Running, Goal: system.Test}, before, v); !again {
			return err
		}
	}
	return changeKeys(ctx, h, before, changes, v)
}

// deployLostKeys is deployKeys for only the keys that the host lacks.
func deployLostKeys(ctx context.Context, h *host.Host, v *tfhosts.Verdict) (err error) {
	v.OnlyKeys = true
	if err := h.Connect(ctx); err != nil {
		return err
	}
	if h.Keys, err = lostKeys(ctx, h, true); err != nil {
		return err
	}
	return deployKeys(ctx, h, v)
}

// changeKeys puts the keys in place, activates the running system again, and restarts their units. It is guarded like a new
// system, because a key can cut a VPN.
func changeKeys(ctx context.Context, h *host.Host, before system.State, changes []tfhosts.KeyChange, v *tfhosts.Verdict) error {
	// Without its keys, a host cannot be expected to be healthy.
	if !slices.ContainsFunc(changes, func(c tfhosts.KeyChange) bool { return c.Change == tfhosts.KeyMissing }) {
		if err := checkHealthBefore(ctx, h, v); err != nil {
			return err
		}
	}
	a := activationOf(h, system.Wanted{Path: before.Running, Goal: system.Test}, before, true)
	a.Keys = h.Keys
	a.OnlyKeys = true
	return activate(ctx, h, a, v)
}

// lateKeys returns the names of the keys that arrive after the activation.
func lateKeys(files []tfhosts.KeyFile) (names []string) {
	for _, f := range files {
		if f.When == tfhosts.KeyAfter {
			names = append(names, f.Name)
		}
	}
	return names
}

// verifyKeys fails unless the host has its keys. An owner may be missing as long as the system of the next boot does not run.
func verifyKeys(ctx context.Context, h *host.Host, s system.State, counts func(tfhosts.KeyChange) bool) error {
	changes, err := keys.Compare(ctx, h)
	changes = slices.DeleteFunc(changes, func(c tfhosts.KeyChange) bool {
		return c.Change == tfhosts.KeyOwner && s.Running != s.Profile || counts != nil && !counts(c)
	})
	if err == nil && len(changes) > 0 {
		err = errors.New(listChanges(changes))
	}
	if err != nil {
		return &failure{
			status: tfhosts.Degraded, err: fmt.Errorf("checking the keys after the activation: %w", err),
			hint: tfhosts.Say("check that nothing else on the host writes or removes the file, then apply again"),
		}
	}
	return nil
}

// countsAfterReboot returns which differences of keys are repaired after a reboot.
func countsAfterReboot(onlyMissing bool) func(tfhosts.KeyChange) bool {
	return func(c tfhosts.KeyChange) bool { return !onlyMissing || c.Change == tfhosts.KeyMissing }
}

// lostKeys returns the keys that a reboot has removed and, unless onlyMissing is set, those that differ in other ways.
func lostKeys(ctx context.Context, h *host.Host, onlyMissing bool) ([]tfhosts.KeyFile, error) {
	changes, err := keys.Compare(ctx, h)
	return slices.DeleteFunc(slices.Clone(h.Keys), func(f tfhosts.KeyFile) bool {
		return f.Err != nil || !slices.ContainsFunc(changes, func(c tfhosts.KeyChange) bool { return c.Name == f.Name && countsAfterReboot(onlyMissing)(c) })
	}), err
}

// activateAfterReboot completes a boot that had to do without keys, or whose activation script has failed. It brings back the
// keys that the reboot has removed, gives keys to owners that the new system has created, and activates the system again. It
// does not wait for the end of the boot first, because services may be waiting for their keys. A rollback sets onlyMissing.
// The host stays unchecked.
func activateAfterReboot(ctx context.Context, h *host.Host, path string, onlyMissing bool) error {
	due, err := lostKeys(ctx, h, onlyMissing)
	again := len(due) > 0
	if err == nil && !again {
		again, err = system.FailedAtBoot(ctx, h)
	}
	var booted system.State
	if err == nil && again {
		booted, err = system.Observe(ctx, h, "observe", path)
	}
	if err == nil && again {
		guard.ListBroken(ctx, h, booted) // the switch resets the failures of this boot
		var o guard.Outcome
		a := guard.Activation{Wanted: system.Wanted{Path: path, Goal: system.Test}, Keys: due, OnlyKeys: true, Rollback: onlyMissing}
		if o, err = guard.Activate(ctx, h, a, nil); err == nil && o.Succeeded() {
			guard.Release(ctx, h, o.Record, guard.Settled{})
			if len(o.Cause) > 0 {
				return scriptFailed(h, "the host has rebooted", o.Cause)
			}
		} else if err == nil {
			err = notActivated(h, a, o, &tfhosts.Verdict{Log: o.Log})
		}
	}
	if err != nil {
		return &failure{status: tfhosts.Degraded, err: fmt.Errorf("the host has rebooted, but did not get its keys or could not be checked: %w", err), hint: tfhosts.Say("apply again")}
	}
	return verifyKeys(ctx, h, system.State{}, countsAfterReboot(onlyMissing))
}

// completeBoot is activateAfterReboot for a host whose units nobody is going to watch otherwise.
func completeBoot(ctx context.Context, h *host.Host, path string, onlyMissing bool) error {
	if err := activateAfterReboot(ctx, h, path, onlyMissing); err != nil {
		return err
	}
	after, err := verifyBoot(ctx, h, path)
	if err != nil {
		return err
	}
	guard.MarkChecked(ctx, h, after)
	if len(after.Units.Broken) > 0 {
		return degraded(h, after.Units.Broken, "the host has its keys again")
	}
	return nil
}
