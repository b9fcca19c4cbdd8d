package steps

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func cronType() *Type {
	return &Type{
		Name: "cron",
		Doc: "A job of the cron daemon, in its own file in /etc/cron.d. The host needs cron or cronie; the step does not start the daemon. " +
			"For a job that logs to the journal or catches up after downtime, use a timer. " +
			"If the host has a file of that name from somebody else, a new step fails, and a removal leaves the file.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Required: true, Identity: true, check: matches(`^[A-Za-z0-9_-]+$`, "cron would ignore a file named %q; use only letters, digits, - and _"), Doc: "The name of the file: letters, digits, - and _."},
			{Name: "schedule", Type: String, Required: true, check: checkSchedule, same: canonical(singleSpaced), Doc: `Five fields as in crontab(5), such as "30 2 * * mon-fri", or one of ` + cronMacros + "."},
			{Name: "command", Type: String, Required: true, check: checkJob, Doc: "One line for /bin/sh. Write it as in a shell: you do not need to escape %."},
			{Name: "user", Type: String, Default: "root", check: matches(`^[A-Za-z_][A-Za-z0-9_.@-]*\$?$`, "%q is not a user name that cron accepts"), Doc: "The name of the user that runs the command. The user must exist."},
			{Name: "environment", Type: StringMap, check: checkCronEnvironment, Doc: "Variables for the command and for cron itself, such as MAILTO. They can replace the default PATH. cron does not expand $ in them."},
			deletedByDefault("removes the file"),
			{Name: "in_sync", Type: Bool, Computed: true, Doc: "Whether the file has only what the step writes, the mode 0644, and the owner root."},
		},
		named: "name",
		paths: func(args Values) []string { return []string{cronFile(args)} },
		predict: func(_ *Step, computed Values) error {
			computed["in_sync"] = true
			return nil
		},

		compared: []string{"schedule", "command", "user", "environment"},
		want: func(s *Step) (Wanted, error) {
			return Wanted{Values: Values{
				"schedule": s.Args["schedule"], "command": s.Args["command"], "user": s.text("user"), "environment": s.Args["environment"], "in_sync": true,
			}}, nil
		},
		reviewed: []string{"schedule", "command", "user", "environment", "in_sync"},
		observe:  each(readCron, func(s *Step) []string { return []string{cronFile(s.Args)} }, parseCron),
		change: func(s *Step, _ Plan) change {
			text := cronText(s.Args.Map("environment"), s.text("schedule"), s.text("user"), s.text("command"))
			return change{script: changeCron, args: []string{cronFile(s.Args), s.text("user"), text}}
		},
		remove: func(s *Step, _ string) change {
			return change{script: findFile + deleteFound, args: []string{cronFile(s.Args)}}
		},
	}
}

var (
	readCron   = loadScript("cron/read.sh")
	changeCron = loadScript("cron/change.sh")
)

func cronFile(args Values) string { return "/etc/cron.d/" + args.Text("name") }

func singleSpaced(text string) string { return strings.Join(strings.Fields(text), " ") }

const cronMacros = "@reboot, @yearly, @annually, @monthly, @weekly, @daily, @midnight, @hourly"

// checkSchedule accepts what both Debian's cron and cronie accept. They only log an invalid line, and never run it.
func checkSchedule(v any) string {
	fields := strings.Fields(v.(string))
	if len(fields) == 1 && slices.Contains(strings.Split(cronMacros, ", "), fields[0]) {
		return checkOneLine(v)
	}
	if len(fields) != 5 {
		return fmt.Sprintf("%q is not a schedule; write five fields (minute, hour, day, month, weekday), or one of %s", v, cronMacros)
	}
	for i, field := range []cronField{
		{"minute", 0, 59, ""},
		{"hour", 0, 23, ""},
		{"day", 1, 31, ""},
		{"month", 1, 12, "jan feb mar apr may jun jul aug sep oct nov dec"},
		{"weekday", 0, 7, "sun mon tue wed thu fri sat"},
	} {
		for item := range strings.SplitSeq(fields[i], ",") {
			if !field.accepts(item) {
				return fmt.Sprintf("%q is not a valid %s; write *, a number from %d to %d, or an ascending range such as 1-5; * and ranges can have a step, as in */2", item, field.name, field.low, field.high)
			}
		}
	}
	return checkOneLine(v)
}

// cronField is a field of a schedule. names stand for the numbers from low on.
type cronField struct {
	name      string
	low, high int
	names     string
}

func (f cronField) accepts(item string) bool {
	m := regexp.MustCompile(`^(?:(\w+)|(?:\*|(\w+)-(\w+))(?:/0*[1-9]\d?)?)$`).FindStringSubmatch(item)
	if m == nil {
		return false
	}
	least := f.low
	for _, word := range m[1:] {
		n, err := strconv.Atoi(word)
		if i := slices.Index(strings.Fields(f.names), strings.ToLower(word)); i >= 0 {
			n, err = f.low+i, nil
		}
		if word != "" && (err != nil || n < least || n > f.high) {
			return false
		}
		least = max(least, n)
	}
	return true
}

// maxJob is the length of the longest command that Debian's cron reads.
const maxJob = 998

func checkJob(v any) string {
	if len(escapeJob(v.(string))) > maxJob {
		return fmt.Sprintf("cron ignores a command of more than %d bytes; put it into a script", maxJob)
	}
	if strings.TrimSpace(v.(string)) == "" {
		return "must not be empty"
	}
	return checkOneLine(v)
}

const jobStart, jobEnd = `eval "$(printf -- '`, `')"`

// escapeJob returns a command as cron needs it, which takes % for the end of the command. The daemons differ in what they
// make of a backslash before % or another backslash, so printf decodes such a command.
func escapeJob(command string) string {
	if regexp.MustCompile(`\\([\\%]|$)`).MatchString(command) || strings.HasPrefix(command, jobStart) {
		return jobStart + strings.NewReplacer(`\`, `\134`, "%", `\045`, "'", `\047`).Replace(command) + jobEnd
	}
	return strings.ReplaceAll(command, "%", `\%`)
}

func unescapeJob(text string) string {
	if encoded, ok := strings.CutPrefix(text, jobStart); ok {
		return strings.NewReplacer(`\134`, `\`, `\045`, "%", `\047`, "'").Replace(strings.TrimSuffix(encoded, jobEnd))
	}
	return strings.ReplaceAll(text, `\%`, "%")
}

func checkCronEnvironment(v any) string {
	variables := v.(map[string]string)
	for _, name := range tfhosts.SortedNames(variables) {
		line, ok := cronVariable(name, variables[name])
		switch {
		case checkOneLine(line) != "":
			return name + " must be one line"
		case !ok:
			return fmt.Sprintf("cron cannot read the value of %s: it needs quotes, but has both kinds of them", name)
		case len(line) > maxJob:
			return fmt.Sprintf("cron ignores %s, because it has more than %d bytes", name, maxJob)
		}
	}
	return checkEnvironment(v)
}

// cronVariable returns the line of a variable. cron removes blanks and quotes around a value, and has no escapes (crontab(5)).
func cronVariable(name, value string) (line string, ok bool) {
	if value != "" && value == strings.TrimSpace(value) && !strings.ContainsAny(value[:1]+value[len(value)-1:], `"'`) {
		return name + "=" + value, true
	}
	for _, quote := range []string{`"`, "'"} {
		if !strings.Contains(value, quote) {
			return name + "=" + quote + value + quote, true
		}
	}
	return name + "=" + value, false
}

// cronHeader follows managedMark in each file.
const cronHeader = "SHELL=/bin/sh\nPATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\n"

// cronText returns the content of the file, without the last line break.
func cronText(variables map[string]string, schedule, user, command string) string {
	lines := []string{}
	for _, name := range tfhosts.SortedNames(variables) {
		line, _ := cronVariable(name, variables[name])
		lines = append(lines, line)
	}
	return managedMark + cronHeader + strings.Join(append(lines, singleSpaced(schedule)+" "+user+" "+escapeJob(command)), "\n")
}

// cronVariables returns the variables of a file, except those of its header.
func cronVariables(text string) map[string]string {
	variables := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^([A-Za-z_]\w*)=(?:"(.*)"|'(.*)'|(.*))$`).FindAllStringSubmatch(strings.TrimPrefix(text, managedMark+cronHeader), -1) {
		variables[m[1]] = m[2] + m[3] + m[4]
	}
	return variables
}

func parseCron(s *Step, out string) Reading {
	line, facts, _ := strings.Cut(out, "\n")
	content, err := parseContent(line, maxSettings)
	if err != nil || content == nil {
		return Reading{Err: err}
	}
	text := strings.Replace(string(content), "# Managed by Conn3x.\n", managedMark, 1)
	var schedule, user, command string
	if job := regexp.MustCompile(`(?m)^[ \t]*(@\w+|[\d*]\S*(?:[ \t]+\S+){4})[ \t]+(\S+)[ \t](.*)$`).FindStringSubmatch(text); job != nil {
		schedule, user, command = job[1], job[2], unescapeJob(job[3])
	}
	variables := cronVariables(text)
	if !s.Args.Has("environment") && !s.Prior.Has("environment") { // then only in_sync can show them
		clear(variables)
	}
	r := Reading{Exists: true, Foreign: flag(!strings.HasPrefix(text, managedMark+"SHELL="), cronFile(s.Args)), Values: Values{
		"name": s.Target(), "schedule": schedule, "user": user, "command": command, "environment": nil,
		"in_sync": text == cronText(variables, schedule, user, command)+"\n" && facts == "644/0",
	}}
	if len(variables) > 0 || s.Args.Has("environment") {
		r.Values["environment"] = variables
	}
	return r
}
