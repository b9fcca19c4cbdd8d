package guard

import (
	"context"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// AddToHistory writes the verdict of a deploy to the history of its host, unless activate.sh has written the same one. The
// host does not know about a deploy that needs no activation, about units and health checks after an activation, or about a reboot.
func AddToHistory(ctx context.Context, h *host.Host, v tfhosts.Verdict) {
	e := h.Entry
	switch {
	case v.Status != tfhosts.Degraded && (v.IsError() || v.Status == tfhosts.DryRun), v.Status == e.Verdict && !v.Tolerated:
		return
	case e.Origin == tfhosts.Origin{} && e.Verdict != tfhosts.Deployed, e.Is(tfhosts.EntryRollback) && v.Unit == "": // there is nothing to record, or nothing was rolled back
		return
	case e.System == "":
		e.System = v.NewPath
	}
	e.Tolerated = v.Tolerated
	err := h.Step(context.WithoutCancel(ctx), "history.write", h.Limits.Command, func(ctx context.Context) error {
		_, err := h.Ask(ctx, system.RecordFunctions+history.Functions+`add_history "$HISTORY" "$@"`, nil,
			h.ID, string(v.Status), v.OldPath, e.System, history.Details(e))
		return err
	})
	if err != nil {
		h.Warn("history.write", "the result could not be added to the history on the host: "+err.Error())
	}
}
