package runner

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// dryActivate copies the system to the host, and has it print what an activation would do.
func (r *Runner) dryActivate(ctx context.Context, h *host.Host, want system.Wanted, before system.State, ahead Copied, v *tfhosts.Verdict) error {
	h.Settings = h.Settings.Allowing(tfhosts.AllowRename) // nothing changes, so a warning is enough
	if before.OpenRecord {
		h.Warn("observe", tfhosts.OpenRecordWarning)
	}
	if err := r.copySystem(ctx, h, want, before, ahead, v); err != nil {
		return err
	}
	return h.Step(ctx, "activate.dry", h.Limits.Activate, func(ctx context.Context) error {
		const script = `special=$3; specialise "$1"; timeout -k 5 "$2" "$variant/bin/switch-to-configuration" dry-activate </dev/null 2>&1`
		answer, err := h.Ask(ctx, system.Systems+script, nil, want.Path, strconv.Itoa(host.TimeoutSeconds(ctx)), before.Specialisation)
		output := strings.TrimSpace(string(answer))
		code := host.ExitCode(err)
		switch {
		case host.TimedOut(code):
			return fmt.Errorf("dry-activate took too long, and the host stopped it: %w", context.DeadlineExceeded)
		case code != 0 && strings.Contains(output, "Could not acquire lock"):
			return &failure{
				status: tfhosts.Locked, log: tfhosts.LastLines(output, 20), err: errors.New("another switch-to-configuration is running on the host"),
				hint: tfhosts.Say("wait until it has ended, then run the command again"),
			}
		case code != 0:
			return &failure{
				status: tfhosts.CheckRefused, log: tfhosts.LastLines(output, 20),
				err:  fmt.Errorf("dry-activate of the new system failed with exit code %d; nothing was changed", code),
				hint: tfhosts.Advise("see why", h.SSHRoot(want.Path+"/bin/switch-to-configuration dry-activate")),
			}
		case err != nil:
			return err
		}
		v.Status = tfhosts.DryRun
		v.Message = "nothing was changed; the system is on the host"
		v.Log = tfhosts.LastLines(output, len(output))
		if before.Running == want.Path {
			v.Message += " and already runs"
		}
		return nil
	})
}
