package steps

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/units"
)

func serviceType() *Type {
	return &Type{
		Name: "service",
		Doc:  "A systemd unit that a package or a file provides: whether it runs, starts at boot, or is masked. What you do not set stays as it is. If you set nothing, the step only checks that the unit exists.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Required: true, Identity: true, check: checkUnit, same: canonical(unitName), Doc: `The unit. Without a suffix it is a service: "nginx" is "nginx.service".`},
			{Name: "state", Type: String, OneOf: []string{"started", "stopped"}, Doc: "Whether the unit runs."},
			{Name: "enabled", Type: Bool, Doc: "Whether the unit starts at boot. For a unit without an [Install] section this is an error."},
			{Name: "masked", Type: Bool, Doc: "Whether the unit is masked, so that nothing can start it. You can mask a unit that is not installed."},
			settleAttribute(),
			onRemoveOrRestore("stops and disables the unit"),
			{Name: "running", Type: Bool, Computed: true, Doc: "Whether the unit is active, or is being started or reloaded."},
			{Name: "is_enabled", Type: Bool, Computed: true, Doc: "Whether the unit starts at boot."},
			{Name: "is_masked", Type: Bool, Computed: true, Doc: "Whether the unit is masked."},
			unobservableAttribute(),
		},
		subject: func(args Values) string { return "service:" + unitName(args.Text("name")) },
		named:   "name",
		target:  func(args Values) string { return unitName(args.Text("name")) },
		check: func(args Values, errs *ArgumentErrors) {
			if args.Flag("masked") && args.Text("state") == "started" {
				errs.add("masked", "a masked unit cannot run")
			}
			if args.Flag("masked") && args.Flag("enabled") {
				errs.add("masked", "a masked unit cannot start at boot")
			}
		},
		predict: func(s *Step, computed Values) error {
			for _, name := range []string{"state", "enabled", "masked"} {
				if s.Prior == nil || s.Args[name] != s.Prior[name] {
					for _, c := range []string{"running", "is_enabled", "is_masked", "unobservable"} {
						computed[c] = Unknown{}
					}
				}
			}
			return nil
		},

		compared: []string{"state", "enabled", "masked"},
		want: func(s *Step) (Wanted, error) {
			return Wanted{Values: s.Args.only("state", "enabled", "masked"), Impossible: map[Action]string{
				Create: "the unit does not exist; install its package, or write its file, in an earlier step",
			}}, nil
		},
		queue:   "unit",
		observe: observeUnits(parseUnit),
		saves:   savesUnit,
		apply:   applyService,
		remove:  removeService,
	}
}

func settleAttribute() Attribute {
	return Attribute{
		Name: "settle", Type: String, Inert: true, check: checkDuration,
		Doc: "How long the unit must stay up before it counts as running. By default, that is 2 seconds. After a start, a service with Restart= is also " +
			"watched for up to 15 seconds, until it has [settled](../verdicts.md#the-watch-of-services).",
	}
}

// unitName returns the full name of a unit.
func unitName(name string) string {
	suffixes := strings.Fields(".service .socket .device .mount .automount .swap .target .path .timer .slice .scope")
	if slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(name, suffix) }) {
		return name
	}
	return name + ".service"
}

func checkUnit(v any) string {
	name := unitName(v.(string))
	switch {
	case !regexp.MustCompile(`^[A-Za-z0-9:_.@\\][A-Za-z0-9:_.@\\-]*$`).MatchString(name):
		return fmt.Sprintf("%q is not a unit name", v)
	case strings.Contains(name, "@."):
		return fmt.Sprintf("%q is a template; name an instance, for example %q", v, strings.Replace(name, "@.", "@NAME.", 1))
	}
	return ""
}

// Reading

func isRunning(activeState string) bool {
	return slices.Contains([]string{"active", "activating", "reloading", "refreshing"}, activeState)
}

func isEnabled(unitFileState string) bool { return strings.HasPrefix(unitFileState, "enabled") }

func parseUnit(s *Step, facts units.Facts, u units.Unit) Reading {
	p := u.Properties
	r := Reading{Exists: p["LoadState"] != "not-found" || s.Args.Flag("masked")} // masking needs no unit
	if !r.Exists {
		return r
	}
	r.Values = Values{
		"running": isRunning(p["ActiveState"]), "is_enabled": isEnabled(p["UnitFileState"]), "is_masked": p["LoadState"] == "masked",
		"masked": p["LoadState"] == "masked",
	}
	switch active := p["ActiveState"]; {
	case active == "active" && p["SubState"] == "exited" && p["Type"] == "forking":
		r.Values["state"] = "exited" // an init script ended, and its daemon may not run
	case facts.IsCrashing(u):
		r.Values["state"] = stateCrashed // systemd will start it again
	case isRunning(active):
		r.Values["state"] = "started"
	case active == "inactive" && p["Type"] == "oneshot" && p["RemainAfterExit"] != "yes" && p["Result"] == "success":
		r.Unobservable = append(r.Unobservable, "state") // it runs to its end, and is then inactive again
	case active == "inactive", active == "failed":
		r.Values["state"] = "stopped"
	default:
		r.Values["state"] = active
	}
	switch state := p["UnitFileState"]; {
	case isEnabled(state), state == "disabled":
		r.Values["enabled"] = isEnabled(state)
	case p["LoadState"] == "not-found", p["LoadState"] == "masked":
		r.Values["enabled"] = false
	default: // a static unit has no such setting
		r.Fixed = map[string]string{"enabled": state}
		r.Unobservable = append(r.Unobservable, "enabled")
	}
	return r
}

// Writing

// unitLimit is for scripts that wait for systemd, which has a time limit for each unit.
const unitLimit = 24 * time.Hour

const stateCrashed = "crashed"

var (
	systemdAnswers = loadScript("service/wait.sh")
	unitFunctions  = systemdAnswers + loadScript("service/functions.sh")
	serviceScript  = unitFunctions + loadScript("service/change.sh")
)

func applyService(ctx context.Context, h *Host, s *Step, before Reading, plan Plan) (*Reading, error) {
	want := make(map[string]string)
	for _, d := range plan.Differences {
		want[d.Name] = valueText(d.Want)
	}
	starts := want["state"] == "started"
	if starts && before.Values["state"] == stateCrashed { // a start would leave it in its loop
		want["state"] = "restarted"
	}
	after, err := h.change(ctx, s, string(plan.Action), change{
		script: serviceScript, limit: unitLimit,
		args: []string{s.Target(), want["enabled"], want["state"], want["masked"]},
	})
	if !starts {
		return after, err
	}
	return h.watch(ctx, s, string(plan.Action), before, after, err)
}

var (
	stopService    = loadScript("service/remove.sh")
	restoreService = loadScript("service/restore.sh")
)

func removeService(s *Step, how string) change {
	script := stopService
	if how == RestoreTarget {
		script = restoreService
	}
	return change{script: unitFunctions + script, args: []string{s.Target()}}
}
