package steps

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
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
		observe: observeUnits,
		saves:   savesUnit,
		change:  changeService,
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

// settleSeconds returns the argument settle for a script, or "" if it is not set.
func (s *Step) settleSeconds() string {
	if !s.Args.Has("settle") {
		return ""
	}
	return strconv.Itoa(s.seconds("settle"))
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

var systemdAnswers = loadScript("service/wait.sh")

// readUnits prints the properties of each unit, separated by empty lines.
var readUnits = `command -v systemctl >/dev/null || { echo none; exit 0; }
show() { systemctl --no-pager show -p Id,LoadState,ActiveState,SubState,Result,Type,RemainAfterExit,UnitFileState -- "$@"; }
show "$@" 2>/dev/null && exit
` + systemdAnswers + `show "$@"
`

// observeUnits reads all units with one call of systemctl.
func observeUnits(steps []*Step) query {
	var units []string
	for _, s := range steps {
		units = append(units, s.Target())
	}
	return query{script: readUnits, args: units, read: func(out string) ([]Reading, error) {
		blocks := strings.Split(strings.TrimSpace(out), "\n\n")
		if blocks[0] == "none" {
			blocks = slices.Repeat([]string{"r the host does not run systemd"}, len(steps))
		}
		if len(blocks) != len(steps) {
			return nil, errAnswer
		}
		return readingsOf(steps, blocks, parseUnit)
	}}
}

func isRunning(activeState string) bool {
	return slices.Contains([]string{"active", "activating", "reloading", "refreshing"}, activeState)
}

func isEnabled(unitFileState string) bool { return strings.HasPrefix(unitFileState, "enabled") }

func parseUnit(s *Step, block string) Reading {
	p := make(map[string]string)
	for line := range strings.Lines(block) {
		key, value, _ := strings.Cut(strings.TrimRight(line, "\n"), "=")
		p[key] = value
	}
	if p["LoadState"] == "" || p["ActiveState"] == "" { // in a chroot, systemctl prints nothing and succeeds
		return Reading{Err: errors.New("systemctl did not print the state of the unit")}
	}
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
	case active == "activating" && strings.HasPrefix(p["SubState"], "auto-restart"):
		r.Values["state"] = "crashed" // systemd will start it again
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

// SettledFunctions define the shell function has_settled, which ends the watch of a service. Nodes use it too.
var SettledFunctions = loadScript("service/settled.sh")

var (
	unitFunctions = systemdAnswers + SettledFunctions + loadScript("service/functions.sh")
	serviceScript = unitFunctions + loadScript("service/change.sh")
)

func changeService(s *Step, plan Plan) change {
	want := make(map[string]string)
	for _, d := range plan.Differences {
		want[d.Name] = valueText(d.Want)
	}
	return change{
		script: serviceScript, limit: unitLimit,
		args: []string{s.Target(), s.settleSeconds(), want["enabled"], want["state"], want["masked"]},
	}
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
	return change{script: unitFunctions + script, args: []string{s.Target(), "0"}}
}
