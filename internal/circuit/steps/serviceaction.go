package steps

import (
	"context"
	"slices"

	"fediversity.eu/tf-hosts/internal/units"
)

func serviceActionType() *Type {
	return &Type{
		Name: "service_action", Acts: true, OnlyNew: true,
		Doc: "Restarts, reloads, starts or stops a unit when the step is new or its triggers change. tf-hosts creates such a resource for each handler of a circuit.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Inert: true, check: checkUnit, same: canonical(unitName), Doc: "The unit. Required, except for daemon-reload."},
			{Name: "action", Type: String, Default: "restart", Inert: true, OneOf: []string{"restart", "reload", "start", "stop", "try-restart", "try-reload", daemonReload}, Doc: "What to do. " +
				"reload starts a unit that is not running, and fails if the unit cannot reload. start waits until a oneshot unit has finished. " +
				"stop does nothing if the unit does not exist. " +
				"try-restart and try-reload do nothing if the unit is not running. try-reload restarts a unit that cannot reload. " +
				"daemon-reload makes systemd read all unit files again."},
			{Name: "triggers", Type: Any, Identity: true, Doc: "Any value. The action runs again when it changes."},
			{Name: "reset_failed", Type: Bool, Inert: true, Doc: "Clear the failed state of the unit first, even if the action then does nothing."},
			{Name: "serial", Type: Bool, Inert: true, Doc: "Run the action on one host at a time, in the natural order of the keys (under plain OpenTofu, in any order). It does not wait until a service is ready; batches do. Serial steps and handlers of other circuits wait too, if they are for the same unit."},
			settleAttribute(),
		},
		subject: func(args Values) string {
			if args.Text("action") == daemonReload {
				return "service-action:" + daemonReload
			}
			return "service-action:" + unitName(args.Text("name"))
		},
		check: func(args Values, errs *ArgumentErrors) {
			switch isReload := args.Text("action") == daemonReload; {
			case isReload && args["name"] != nil:
				errs.add("name", "daemon-reload is for all units; remove the name")
			case !isReload && args["name"] == nil && !args.IsUnknown("action"):
				errs.add("name", "required")
			}
		},
		lock: func(args Values) string { return "service\x00" + unitName(args.Text("name")) },

		// Without a state, nothing records that the action failed, but then the unit has failed, too.
		want: func(s *Step) (Wanted, error) {
			want := Wanted{Act: s.isDue()}
			if s.Stateless && slices.Contains([]string{"", "restart", "reload"}, s.Args.Text("action")) {
				want.Values = Values{"satisfied": true}
			}
			return want, nil
		},
		queue: "unit",
		observe: observeUnits(func(_ *Step, _ units.Facts, u units.Unit) Reading {
			return Reading{Exists: true, Values: Values{"satisfied": u.Properties["ActiveState"] != "failed"}}
		}),
		saves: savesUnit,
		apply: applyServiceAction,
	}
}

const daemonReload = "daemon-reload"

// SerialUnit returns the unit that only one host at a time may change, or "".
func (s *Step) SerialUnit() string {
	if !s.Args.Flag("serial") {
		return ""
	}
	return unitName(s.Args.Text("name"))
}

var runServiceAction = unitFunctions + loadScript("serviceaction/run.sh")

func applyServiceAction(ctx context.Context, h *Host, s *Step, before Reading, _ Plan) (*Reading, error) {
	action := s.text("action")
	verb := action
	if action == "start" && before.units.IsCrashing(before.unit) { // a start would leave it in its loop
		verb = "restart"
	}
	after, err := h.change(ctx, s, action, change{
		script: runServiceAction, limit: unitLimit,
		args: []string{unitName(s.Args.Text("name")), verb, flag(s.Args.Flag("reset_failed"), "r")},
	})
	if action == "stop" || action == daemonReload {
		return after, err
	}
	return h.watch(ctx, s, action, before, after, err)
}
