package terminal

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Status prints a table of the nodes, a table of the hosts with steps, and a line for each step that has
// drifted.
func (t Tables) Status(w io.Writer, seen tfhosts.StatusResult) error {
	return errors.Join(t.writeNodes(w, seen.Nodes), t.writeSteps(w, seen))
}

// writeNodes prints the nodes that need attention last. The explanations are below the table, where nothing is cut off.
func (t Tables) writeNodes(w io.Writer, nodes []tfhosts.NodeStatus) error {
	if len(nodes) == 0 {
		return nil
	}
	rows := [][]cell{cells(dim, "NODE", "STATE", "RUNNING", "GEN", "SINCE", "NOTES")}
	if t.Verbose {
		rows[0] = cells(dim, "NODE", "STATE", "RUNNING", "GEN", "DEFAULT", "BOOTED", "SINCE")
	}
	hasHistory := slices.ContainsFunc(nodes, func(o tfhosts.NodeStatus) bool { return o.Last.Who != "" })
	by := len(rows[0]) - 1 // before the notes
	if t.Verbose {
		by = len(rows[0])
	}
	if hasHistory {
		rows[0] = slices.Insert(rows[0], by, cell{"BY", dim})
	}
	byName := map[string]tfhosts.NodeStatus{}
	byColour := map[string][]string{}
	for _, o := range nodes {
		byName[o.Node] = o
		byColour[colourOf(o)] = append(byColour[colourOf(o)], o.Node)
	}
	rowOf := func(name string) []cell {
		o := byName[name]
		generation := generationWord(o.Generation, o.Running == o.Profile)
		details := cells("", orDash(versionOf(o.Running)), generation, clock(o.Since), notes(o))
		if t.Verbose {
			details = cells("", orDash(tfhosts.ShortPath(o.Running)), generation, besideRunning(o, o.Default), bootedWord(o), clock(o.Since))
		}
		row := append([]cell{{o.Node, bold}, {stateWord(o), colourOf(o)}}, details...)
		if hasHistory {
			row = slices.Insert(row, by, cell{text: lastChange(o.Last)})
		}
		return row
	}
	cause := func(name string) string { return fmt.Sprint(byName[name].Group, explainState(byName[name], "")) }
	condition := func(name string) string {
		o := byName[name]
		return fmt.Sprint(stateWord(o), versionOf(o.Running), notes(o), explainState(o, ""))
	}
	notOK := slices.Concat(byColour[yellow], byColour[red])
	for _, same := range t.byRow(slices.Concat(byColour[green], notOK), condition) {
		rows = append(rows, shared(same, rowOf))
	}
	var below []string
	for _, same := range t.byCause(notOK, cause) {
		o := byName[same[0]]
		if hint := explainState(o, strings.Join(same, ",")); hint != nil {
			below = append(below, wrapHint(t.list(same)+": ", hint.In(tfhosts.HintFlags{Setup: t.HintFlags.Setup, Group: o.Group}), t.Width()))
		}
	}
	return t.write(w, withoutEmptyEnd(rows), below...)
}

// colourOf returns how urgent the condition of a node is.
func colourOf(o tfhosts.NodeStatus) string {
	switch {
	case stateWord(o) == "ok" && !o.OpenRecord:
		return green
	case o.Status != "" && !o.Off, len(o.Drift)+len(o.FailedUnits) > 0, o.Condition == tfhosts.ConditionFailed, o.Condition == tfhosts.ConditionTainted:
		return red
	}
	return yellow
}

// notes returns what a person should know about the next boot of a node.
func notes(o tfhosts.NodeStatus) string {
	var notes []string
	if o.Specialisation != "" {
		notes = append(notes, "specialisation "+o.Specialisation)
	}
	if o.Default != "" && o.Default != o.Running {
		notes = append(notes, "boots "+otherVersion(o.Default, o.Running))
	}
	if o.NeedsReboot {
		notes = append(notes, "needs a reboot: "+strings.Join(o.RebootFor, ", "))
	}
	return strings.Join(notes, "; ")
}

// explainState returns what is wrong with a node in plain words, and what to do about it. The commands select the nodes in on.
func explainState(o tfhosts.NodeStatus, on string) (hint tfhosts.Hint) {
	words := map[string]string{
		"failed":      "the last deploy, key, reboot or rollback failed",
		"rolled_back": "the last deploy, key or reboot failed, and the host has undone it",
		"restored":    "a rollback has restored an earlier system",
		"interrupted": "the last apply was interrupted, or is still running",
		"tainted":     "its last deploy did not reach the host or was interrupted, or somebody tainted the node",
		"running":     "it runs another system than the one that was deployed",
		"default":     "its next boot starts another system than the one that was deployed",
		"profile":     "its newest generation is not the system that was deployed",
	}
	hint = tfhosts.Say(words[o.Reason])
	for _, part := range []string{"running", "default", "profile"} {
		if slices.Contains(o.Drift, part) { // a deploy by another tool changes all three
			hint = hint.Say(words[part])
			break
		}
	}
	if slices.Contains(o.Drift, "activation") {
		hint = hint.Say("its activation script has failed")
	}
	if o.OpenRecord {
		hint = hint.Say(tfhosts.OpenRecordWarning)
	}
	if o.Unchecked {
		hint = hint.Say("nobody has checked its services since its last change; the next apply does")
	}
	if len(o.BrokenUnits) > 0 {
		hint = hint.Say("units that a deploy has broken: " + strings.Join(o.BrokenUnits, " "))
	}
	if old := slices.DeleteFunc(slices.Clone(o.FailedUnits), func(unit string) bool { return slices.Contains(o.BrokenUnits, unit) }); len(old) > 0 {
		hint = hint.Say("failed units, which stop no rollout: " + strings.Join(old, " "))
	}
	if o.Tolerated && len(o.FailedUnits) > 0 {
		hint = hint.Say(`they do not change the exit code, because on_degraded is "warn"`)
	}
	for _, c := range o.Keys {
		if c.Change != tfhosts.KeyUnchecked && !o.New { // its error is on stderr
			hint = hint.Say(c.String())
		}
	}
	switch {
	case o.Status != "": // its error is on stderr
	case o.OnTrial:
		hint = tfhosts.Say("it has booted this system on trial, and boots the old one again unless a run of tf-hosts confirms it")
	case o.Paused:
		hint = hint.Advise("deploys are paused until you revert the release; if you have fixed it, apply with", tfhosts.Flag("--allow", "resume"))
	case o.Tainted && o.Running != "" && o.Running == o.Pending:
		hint = hint.Say("it runs the system of your setup; fix the cause, and apply again")
	case o.Tainted, o.Reason == tfhosts.ReasonRestored:
		hint = hint.Say("it still needs the system of your setup")
	case o.Reason != "":
		hint = hint.Advise("it counts as failed until an apply succeeds (if nothing changes, one without a saved plan or -target)", tfhosts.Cmd("apply", "--on", on))
	case o.Unknown():
		hint = hint.Advise("this machine does not have the system that was deployed last; to compare the host with your setup", tfhosts.Cmd("plan", "--build", "--on", on, "--redeploy", on))
	case slices.Equal(o.Drift, []string{"keys"}):
		hint = hint.Advise("to deploy the keys", tfhosts.Cmd("apply", "--on", on))
	case len(o.Drift) > 0:
		hint = hint.Advise("to deploy the system of your setup", tfhosts.Cmd("apply", "--on", on, "--redeploy", on))
	case o.OpenRecord:
		hint = slices.Concat(hint, tfhosts.OpenRecordHint(on))
	case o.RebootPending:
		hint = hint.Advise("the next boot starts the new system; to boot it now", tfhosts.Cmd("reboot", "--on", on)).
			Advise("to switch to it without a reboot", tfhosts.Cmd("apply", "--goal", "switch", "--on", on, "--redeploy", on))
	case o.NeedsReboot:
		hint = hint.Advise("needs a reboot for: "+strings.Join(o.RebootFor, ", "), tfhosts.Cmd("reboot", "--on", on))
	}
	return hint
}

// generationWord returns the number of the profile for a table, if the host runs the system of that generation.
func generationWord(number int, runs bool) string {
	if number == 0 || !runs {
		return "-"
	}
	return strconv.Itoa(number)
}

func (t Tables) writeSteps(w io.Writer, seen tfhosts.StatusResult) error {
	steps := seen.Steps
	last := seen.LastApplies
	if len(steps) == 0 {
		return nil
	}
	rows := [][]cell{cells(dim, "HOST", "ADDRESS", "STEPS", "STATE")}
	hosts := stepHosts(seen)
	slices.SortFunc(hosts, func(a, b stepHost) int {
		return cmp.Or(min(1, len(a.problems()))-min(1, len(b.problems())), tfhosts.CompareNatural(a.name, b.name))
	})
	var names []string
	byName := map[string]stepHost{}
	for _, host := range hosts {
		name := host.name
		if slices.Contains(names, name) { // two circuits use the same key for different hosts
			name += "@" + host.address
		}
		names = append(names, name)
		byName[name] = host
	}
	rowOf := func(name string) []cell {
		host := byName[name]
		row := cells("", host.name, host.address, strconv.Itoa(host.steps), host.word())
		if len(last) > 0 {
			row = append(row, cell{text: lastChange(last[host.address])})
		}
		return row
	}
	for _, same := range t.byRow(names, func(name string) string { return byName[name].word() }) {
		rows = append(rows, shared(same, rowOf))
	}
	if len(last) > 0 {
		rows[0] = append(rows[0], cell{"BY", dim})
	}
	var remarks []remark
	for _, o := range steps {
		if len(o.Drift) > 0 {
			remarks = append(remarks, remark{hostOf(o), o.Summary})
		}
	}
	for _, host := range hosts {
		if host.hasFailed {
			remarks = append(remarks, remark{host.name, "its last apply has failed or has not ended; that counts until an apply succeeds"})
		}
	}
	slices.SortStableFunc(remarks, func(a, b remark) int { return tfhosts.CompareNatural(a.host, b.host) })
	var drifted []string
	for _, r := range t.merged(remarks) {
		drifted = append(drifted, r.host+": "+r.text)
	}
	if drifted != nil {
		drifted = append(drifted, t.hint(tfhosts.Advise("To see the differences", tfhosts.Cmd("plan"))))
	}
	return t.write(w, rows, drifted...)
}

// stepKey matches the instance key of a step of a circuit: the name of the host, and an item.
var stepKey = regexp.MustCompile(`__[\w-]+\["([^"/]+)(?:/.*)?"\]$`)

// hostOf returns the name that a circuit gives to the host of a step, or its address if the step is not in a circuit.
func hostOf(o tfhosts.ObservedStep) string {
	if m := stepKey.FindStringSubmatch(o.Address); m != nil {
		return m[1]
	}
	return o.Host
}

// stepHost is one host with steps.
type stepHost struct {
	name, address          string
	steps, drifted, unseen int
	hasFailed              bool
}

func (h stepHost) word() string { return cmp.Or(strings.Join(h.problems(), "; "), "ok") }

func (h stepHost) problems() (words []string) {
	if h.hasFailed {
		words = append(words, string(tfhosts.ConditionFailed))
	}
	if h.drifted > 0 {
		words = append(words, fmt.Sprintf("%d drifted", h.drifted))
	}
	if h.unseen > 0 {
		words = append(words, fmt.Sprintf("%d not checked", h.unseen))
	}
	return words
}

// stepHosts returns the hosts of steps in the order of the state.
func stepHosts(seen tfhosts.StatusResult) []stepHost {
	var hosts []stepHost
	index := map[string]int{}
	for _, o := range seen.Steps {
		i, ok := index[o.Host]
		if !ok {
			i = len(hosts)
			index[o.Host] = i
			_, hasFailed := seen.FailedApplies[o.Host]
			hosts = append(hosts, stepHost{name: hostOf(o), address: o.Host, hasFailed: hasFailed})
		}
		hosts[i].steps++
		switch {
		case o.Error != "":
			hosts[i].unseen++
		case len(o.Drift) > 0:
			hosts[i].drifted++
		}
	}
	return hosts
}

// stateWord returns the condition of a node, and whether a deploy is pending if the condition does not imply that. explainState has the details.
func stateWord(o tfhosts.NodeStatus) string {
	hidesPending := []tfhosts.Condition{tfhosts.ConditionOff, tfhosts.ConditionDrifted, tfhosts.ConditionUnknown}
	if o.Pending != "" && slices.Contains(hidesPending, o.Condition) {
		return string(o.Condition) + "; pending"
	}
	return string(o.Condition)
}

// besideRunning returns "same" for the path of the running system, and shortens others.
func besideRunning(o tfhosts.NodeStatus, path string) string {
	if path != "" && path == o.Running {
		return "same"
	}
	return orDash(tfhosts.ShortPath(path))
}

func bootedWord(o tfhosts.NodeStatus) string {
	word := besideRunning(o, o.Booted)
	if o.NeedsReboot {
		word += ", needs reboot: " + strings.Join(o.RebootFor, ", ")
	}
	return word
}

func clock(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Local().Format("2006-01-02 15:04")
}
