package steps

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

func timerType() *Type {
	return &Type{
		Name: "timer",
		Doc: "A systemd timer that runs a command regularly. The step writes NAME.service and NAME.timer to /etc/systemd/system, and enables and starts the timer. " +
			"For other settings, write a drop-in with a file step. If the host has a unit of that name from somebody else, a new step fails, and a removal leaves the unit.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Required: true, Identity: true, check: checkTimer, Doc: "The name of both units, without a suffix."},
			{Name: "on_calendar", Type: String, Required: true, check: checkSetting, Doc: `When to run the command, as in systemd.time(7): "daily" or "Mon *-*-* 04:00". A new schedule starts now, so times that have passed do not run the command.`},
			{Name: "command", Type: String, Required: true, check: checkSetting, Doc: `The command line, quoted as in systemd.service(5). It runs without a shell; for a pipe, write sh -c '…'. Write $$ for a dollar sign. You do not need to escape %.`},
			{Name: "user", Type: String, Default: "root", check: checkAccount, Doc: "The user that runs the command."},
			{Name: "description", Type: String, Default: "", check: checkSetting, Doc: "The description of both units."},
			{Name: "persistent", Type: Bool, Default: false, Doc: "If the host was off when the command should have run, run it after the next boot."},
			deletedByDefault("removes the timer"),
			{Name: "running", Type: Bool, Computed: true, Doc: "Whether the timer is active."},
			{Name: "is_enabled", Type: Bool, Computed: true, Doc: "Whether the timer starts at boot."},
			{Name: "in_sync", Type: Bool, Computed: true, Doc: "Whether both unit files still have the content that the step has written."},
			{Name: "overridden_by", Type: String, Computed: true, Doc: "A drop-in that overrides a setting of the step."},
		},
		named: "name",
		paths: func(args Values) []string {
			unit := "/etc/systemd/system/" + args.Text("name")
			return []string{unit + ".service", unit + ".timer"}
		},
		predict: func(_ *Step, computed Values) error {
			computed["running"], computed["is_enabled"], computed["in_sync"] = true, true, true
			delete(computed, "overridden_by")
			return nil
		},

		compared: []string{"on_calendar", "command", "user", "description", "persistent"},
		want: func(s *Step) (Wanted, error) {
			return Wanted{Values: Values{
				"on_calendar": s.Args["on_calendar"], "command": s.Args["command"], "user": cmp.Or(s.Args.Text("user"), "root"),
				"description": s.Args.Text("description"), "persistent": s.Args.Flag("persistent"),
				"running": true, "is_enabled": true, "in_sync": true, "overridden_by": nil,
			}}, nil
		},
		reviewed: []string{"on_calendar", "command", "user", "description", "in_sync"},
		observe:  each(readTimer, nil, parseTimer),
		change: func(s *Step, _ Plan) change {
			service, timer := timerTexts(s.Args)
			return change{script: changeTimer, args: []string{s.Target() + ".timer", s.Args.Text("on_calendar"), service, timer}}
		},
		remove: func(s *Step, _ string) change {
			return change{script: removeTimer, args: append([]string{s.Target() + ".timer", "/var/lib/systemd/timers/stamp-" + s.Target() + ".timer"}, s.Type.paths(s.Args)...)}
		},
	}
}

func checkTimer(v any) string {
	name := v.(string)
	switch {
	case !regexp.MustCompile(`^[A-Za-z0-9:_][A-Za-z0-9:_.-]*$`).MatchString(name):
		return fmt.Sprintf("%q is not the name of a unit", name)
	case unitName(name) == name:
		return fmt.Sprintf("write the name without a suffix: %q", strings.TrimSuffix(name, ".timer"))
	}
	return ""
}

// checkSetting checks a value in a unit file, where a backslash at the end continues the line.
func checkSetting(v any) string {
	if s := v.(string); strings.HasSuffix(s, `\`) || strings.TrimSpace(s) != s {
		return "must not begin or end with white space, or end with a backslash"
	}
	return checkOneLine(v)
}

// managedMark is the first line of the files that a step makes up.
const managedMark = "# Managed by tf-hosts.\n"

// timerTexts returns the content of both units, without the last line break.
func timerTexts(args Values) (service, timer string) {
	escape := func(name string) string { return strings.ReplaceAll(args.Text(name), "%", "%%") }
	const head = managedMark + "[Unit]\n"
	description := ""
	if args.Text("description") != "" {
		description = "Description=" + escape("description") + "\n"
	}
	service = head + description + "\n[Service]\nType=oneshot\nUser=" + cmp.Or(args.Text("user"), "root") + "\nExecStart=" + escape("command")
	timer = head + description + "\n[Timer]\nOnCalendar=" + args.Text("on_calendar") + "\nPersistent=" + strconv.FormatBool(args.Flag("persistent")) +
		"\n\n[Install]\nWantedBy=timers.target"
	return service, timer
}

// Reading

var readTimer = systemdAnswers + loadScript("timer/read.sh")

func parseTimer(s *Step, out string) Reading {
	lines := append(strings.Split(out, "\n"), "")
	is, err := parseContent(lines[0], maxSettings)
	isTimer, err2 := parseContent(lines[1], maxSettings)
	if err = errors.Join(err, err2); err != nil {
		return Reading{Err: err}
	}
	foreign := foreignUnit(s, [][]byte{is, isTimer}, lines[2:])
	if is == nil && isTimer == nil {
		return Reading{Foreign: foreign}
	}
	settings := map[string]string{}
	var overrides [][]string
	for _, line := range append(strings.Split(string(is)+"\n"+string(isTimer), "\n"), lines[2:]...) {
		if override, ok := strings.CutPrefix(line, "set "); ok {
			overrides = append(overrides, strings.Fields(override))
		} else if key, value, isSetting := strings.Cut(line, "="); isSetting {
			settings[key] = strings.ReplaceAll(value, "%%", "%")
		}
	}
	r := Reading{Exists: true, Foreign: foreign, Values: Values{
		"name": s.Target(), "on_calendar": settings["OnCalendar"], "command": settings["ExecStart"], "user": settings["User"],
		"description": settings["Description"], "persistent": settings["Persistent"] == "true",
		"running": settings["ActiveState"] == "active", "is_enabled": isEnabled(settings["UnitFileState"]), "overridden_by": nil,
	}}
	service, timer := timerTexts(r.Values)
	r.Values["in_sync"] = string(is) == service+"\n" && string(isTimer) == timer+"\n"
	for _, o := range overrides {
		if len(o) == 2 && strings.Contains("\n"+service+"\n"+timer, "\n"+o[0]+"=") {
			r.Values["overridden_by"] = o[1]
		}
	}
	return r
}

// foreignUnit returns the file of a unit that has the name of a timer step, but does not come from one, or "". texts are
// those of the step's paths, and properties the output of systemctl.
func foreignUnit(s *Step, texts [][]byte, properties []string) string {
	service, timer := timerTexts(s.Args)
	paths := s.Type.paths(s.Args)
	for i, wanted := range []string{service, timer} {
		text := string(texts[i])
		// A file step can write a service with the same comment.
		isMarked := (strings.HasPrefix(text, managedMark) || strings.Contains(text, " (managed by Conn3x)\n")) && (i == 1 || strings.Contains(text, "\nType=oneshot\n"))
		if texts[i] != nil && !isMarked && !slices.Equal(contentLines(text), contentLines(wanted)) {
			return paths[i]
		}
	}
	for _, line := range properties { // for example the unit of a package
		file, ok := strings.CutPrefix(line, "FragmentPath=")
		isHidden := texts[0] != nil && texts[1] != nil // systemd has not reloaded yet
		if ok && file != "" && !isHidden && !slices.Contains(paths, file) {
			return file
		}
	}
	return ""
}

// Writing

var (
	changeTimer = unitFunctions + loadScript("timer/change.sh")
	removeTimer = unitFunctions + loadScript("timer/remove.sh")
)
