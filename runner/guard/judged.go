package guard

import (
	"context"
	_ "embed" // the script
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

//go:embed judged.sh
var judgedFunctions string

// Judgement is what a deployer has concluded about the units of a host.
type Judgement struct {
	// Change is units.Facts.Change. The host ignores the judgement if another change has begun since.
	Change string
	units.Report
}

// JudgementOf returns the judgement in a state.
func JudgementOf(s system.State) *Judgement {
	return &Judgement{Change: s.UnitFacts.Change, Report: s.Units}
}

func (j Judgement) args() []string { return []string{j.Change, strings.Join(j.List(), " ")} }

// MarkUnchecked stores the facts of the units before a reboot without a trial. The reboot then cannot pass as healthy because its deployer was killed.
func MarkUnchecked(ctx context.Context, h *host.Host) error {
	const script = `facts=$(print_host '' '' '' '') && mark_unchecked "$1" "$facts" && sync "$UNCHECKED" "${UNCHECKED%/*}"`
	if _, err := h.Ask(ctx, system.UnitFunctions+script, nil, h.ID); err != nil {
		return fmt.Errorf("storing the state of its units: %w", err)
	}
	return nil
}

// MarkInstalled is MarkUnchecked for the first boot of a host, before which no unit had failed.
func MarkInstalled(ctx context.Context, h *host.Host) error {
	return h.Step(ctx, "units.prove", h.Limits.Command, func(ctx context.Context) error {
		_, err := h.Ask(ctx, system.UnitFunctions+`mark_unchecked "$1" ''`, nil, h.ID)
		return err
	})
}

// MarkChecked stores the judgement of a change whose watch has ended, and that has no record to release. A failure is only a warning.
func MarkChecked(ctx context.Context, h *host.Host, s system.State) {
	store(ctx, h, `mark_checked "$1" "$2"`, s)
}

const writeList = `is_latest "$1" || exit 0; write_broken "$2" || exit; `

// ListBroken replaces the host's list of broken units, before a change that would reset them. A failure is only a warning.
func ListBroken(ctx context.Context, h *host.Host, s system.State) { store(ctx, h, writeList, s) }

// UpdateBroken is ListBroken for the beginning of a deploy, if there is any news. It also adds to the history that the running system has
// recovered, or has failed after all. An abandoned change gets its judgement, because its facts are too old for the next one.
func UpdateBroken(ctx context.Context, h *host.Host, s system.State) {
	if s.UnitFacts.IsAbandoned(system.NewWatch(h, units.Change{}).Limits) {
		MarkChecked(ctx, h, s)
	}
	switch list := s.Units.List(); {
	case len(s.Units.Broken) > 0:
		store(ctx, h, writeList+`note_late_failure "$3"`, s)
	case slices.Equal(list, tfhosts.SortedNames(s.UnitFacts.Listed)):
	case len(list) == 0:
		store(ctx, h, writeList+`note_recovery "$3"`, s)
	default:
		ListBroken(ctx, h, s)
	}
}

func store(ctx context.Context, h *host.Host, script string, s system.State) {
	err := h.Step(ctx, "units.prove", h.Limits.Command, func(ctx context.Context) error {
		functions := system.RecordFunctions + history.Functions + rootFunctions + judgedFunctions
		_, err := h.Ask(ctx, functions+script, nil, append(JudgementOf(s).args(), s.Running)...)
		return err
	})
	if err != nil {
		h.Warn("units.prove", "could not update the list of broken units on the host: "+err.Error())
	}
}
