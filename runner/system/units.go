package system

import (
	"context"
	_ "embed" // the script
	"os"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
	"fediversity.eu/tf-hosts/runner/host"
)

//go:embed units.sh
var unitsBody string

// UnitFunctions define look_at_units, whose output ParseUnits reads, and mark_unchecked. They include RecordFunctions.
var UnitFunctions = strings.Join([]string{units.Functions, units.HostFunction, RecordFunctions, unitsBody, ""}, "\n")

// ParseUnits returns the facts about units in an answer. The error is that of units.Parse.
func ParseUnits(answer host.Answer) (units.Facts, error) {
	f, err := units.Parse(string(answer))
	f.Self = os.Getenv("INVOCATION_ID")
	return f, err
}

// NewWatch returns a watch with the limits of a node, which reports to its events.
func NewWatch(h *host.Host, c units.Change) *units.Watch {
	const op = "activate.watch"
	return &units.Watch{
		Change: c, Limits: h.Limits.Watch,
		Announce: func(phrase string) {
			h.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: op, Message: "runs the new system; " + phrase})
		},
		Warn: func(sentence string) { h.Warn(op, sentence) },
	}
}

// watchLimit leaves a watch the time to replace a lost connection, for as long as a host waits for its deployer.
func watchLimit(h *host.Host) time.Duration {
	return h.Limits.Watch.Longest() + h.Limits.Guard + h.Limits.Command
}

// Watch runs a watch up to a goal, as the step "units.watch". If the connection is lost, it logs in again. The host runs the commands in
// around before and after each look, unless they are "". They get args from $7 on. If they fail, the error is a *host.ScriptError.
func Watch(ctx context.Context, h *host.Host, w *units.Watch, goal units.Goal, around string, args ...string) error {
	return h.Step(ctx, "units.watch", watchLimit(h), func(ctx context.Context) error {
		return w.Run(goal, func(q units.Question) (units.Facts, error) {
			if retried := slices.Concat(q.Start, q.Reload); len(retried) > 0 {
				h.Notice("activate.wait", "trying the broken units again: "+strings.Join(retried, " "))
			}
			return Look(ctx, h, q, around, args...)
		})
	})
}

// Look asks a host about its units once. around and args are as for Watch.
func Look(ctx context.Context, h *host.Host, q units.Question, around string, args ...string) (units.Facts, error) {
	defer h.Waits(units.LongestPause+AnswerPatience, "no answer about its services", time.Time{})()
	answer, err := h.Ask(ctx, UnitFunctions+around+"\nanswer_question \"$@\" || exit\n"+around+"\necho end yes\n", nil, append(q.Args(), args...)...)
	if err == nil {
		_, err = answer.Facts()
	}
	if err != nil {
		return units.Facts{}, err
	}
	return ParseUnits(answer)
}

// AnswerPatience is how long a host may be silent before the user should know about it.
const AnswerPatience = 12 * time.Second

// Journal returns the last lines in the journal since the last start of each unit, or nothing if the host cannot
// be asked.
func Journal(ctx context.Context, h *host.Host, names []string) string {
	ctx, cancel := context.WithTimeout(ctx, h.Limits.Command)
	defer cancel()
	lines, _ := h.Ask(ctx, units.LogFunction+"for unit; do unit_log \"$unit\"; done\n", nil, names...)
	return string(lines)
}
