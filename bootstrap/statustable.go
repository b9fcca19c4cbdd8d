package bootstrap

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// StatusResult is what Status and the verb drift have found.
type StatusResult struct {
	Nodes []tfhosts.Observed `json:"nodes"`
	// Steps are the host steps of the state.
	Steps []tfhosts.ObservedStep `json:"steps,omitempty"`
}

// Code returns the exit code: 6 if a node or a step could not be checked, otherwise 2 if one has drifted.
func (seen StatusResult) Code() int {
	code := tfhosts.ExitOK
	add := func(unseen bool, drift []string) {
		switch {
		case unseen:
			code = tfhosts.WorstExit(code, tfhosts.ExitNodesFailed)
		case len(drift) > 0:
			code = tfhosts.WorstExit(code, tfhosts.ExitChanges)
		}
	}
	for _, o := range seen.Nodes {
		add(o.Status != "", o.Drift)
	}
	for _, o := range seen.Steps {
		add(o.Error != "", o.Drift)
	}
	return code
}

// ReportErrors reports why nodes and steps could not be checked. It reports the same error only
// once for all steps of a host.
func (seen StatusResult) ReportErrors(events func(tfhosts.Event)) {
	for _, o := range seen.Nodes {
		if o.Status == "" {
			continue
		}
		events(tfhosts.Event{Kind: tfhosts.EventError, Node: o.Node, Message: tfhosts.Printable(fmt.Sprintf("%s: %s", o.Status, o.Error))})
		if o.Hint != "" {
			events(tfhosts.Event{Kind: tfhosts.EventHint, Node: o.Node, Message: tfhosts.Printable(o.Hint)})
		}
	}
	reported := map[string]bool{}
	for _, o := range seen.Steps {
		if o.Error != "" && !reported[o.Host+"\x00"+o.Error] {
			reported[o.Host+"\x00"+o.Error] = true
			events(tfhosts.Event{Kind: tfhosts.EventError, Message: tfhosts.Printable(fmt.Sprintf("steps on %s: %s: %s", o.Host, o.Address, o.Error))})
		}
	}
}

// WriteStatus prints the result of Status to Stdout. On a terminal, it has a table of its own: nodes that need
// attention come first, and the boot default is shown only if it differs from the running system. Otherwise, it
// prints the tables of Write.
func (c *Config) WriteStatus(seen StatusResult) error {
	if c.Width == nil {
		return seen.Write(c.Stdout)
	}
	if len(seen.Nodes) == 0 && len(seen.Steps) > 0 {
		return seen.writeSteps(c.Stdout)
	}
	rows := [][]cell{{{"NODE", dim}, {"STATE", dim}, {"RUNNING", dim}, {"SINCE", dim}, {"NOTES", dim}}}
	var okRows [][]cell
	var notOK []string
	for _, o := range seen.Nodes {
		row := []cell{{o.Node, bold}, {stateWord(o), green}, {orDash(versionOf(o.Running)), ""}, {clock(o.Since), ""}, {notes(o), ""}}
		if stateWord(o) == "ok" {
			okRows = append(okRows, row)
			continue
		}
		notOK = append(notOK, o.Node)
		if row[1].colour = yellow; o.Status != "" || len(o.Drift) > 0 || o.Tainted {
			row[1].colour = red
		}
		rows = append(rows, row)
	}
	if err := c.writeRows(c.Stdout, append(rows, okRows...)); err != nil {
		return err
	}
	if len(notOK) > 0 && len(okRows) > unchangedShown { // the first rows may have scrolled out of view
		text := fmt.Sprintf("%d of %d nodes are not ok: %s", len(notOK), len(seen.Nodes), strings.Join(notOK, ", "))
		if _, err := fmt.Fprintln(c.Stdout, tfhosts.Wrap(text, c.Width())); err != nil {
			return fmt.Errorf("printing the nodes: %w", err)
		}
	}
	return seen.writeSteps(c.Stdout)
}

// notes returns what a person should know about a node besides its state.
func notes(o tfhosts.Observed) string {
	var notes []string
	if o.Tainted {
		notes = append(notes, "the next apply deploys "+orDash(versionOf(cmp.Or(o.Pending, o.Wanted)))+" again")
	}
	if len(o.FailedUnits) > 0 {
		notes = append(notes, "failed: "+strings.Join(o.FailedUnits, " "))
	}
	if o.Default != "" && o.Default != o.Running {
		notes = append(notes, "boots "+versionOf(o.Default))
	}
	if o.NeedsReboot {
		notes = append(notes, "needs a reboot")
	}
	return strings.Join(notes, "; ")
}

// Write prints for programs and logs: a table of the nodes, a table of the hosts with steps, and a line for each
// step that has drifted.
func (seen StatusResult) Write(w io.Writer) error {
	var rows [][]string
	if len(seen.Nodes) > 0 || len(seen.Steps) == 0 {
		rows = append(rows, []string{"NODE", "STATE", "RUNNING", "DEFAULT", "BOOTED", "SINCE", "FAILED UNITS"})
	}
	for _, o := range seen.Nodes {
		rows = append(rows, []string{
			o.Node, stateWord(o), orDash(shortPath(o.Running)), besideRunning(o, o.Default), bootedWord(o), clock(o.Since), orDash(strings.Join(o.FailedUnits, " ")),
		})
	}
	if err := writeTable(w, rows); err != nil {
		return fmt.Errorf("printing the nodes: %w", err)
	}
	return seen.writeSteps(w)
}

func (seen StatusResult) writeSteps(w io.Writer) error {
	if len(seen.Steps) == 0 {
		return nil
	}
	rows := [][]string{{"HOST", "ADDRESS", "STEPS", "STATE"}}
	for _, host := range seen.stepHosts() {
		rows = append(rows, []string{host.name, host.address, strconv.Itoa(host.steps), host.word()})
	}
	err := writeTable(w, rows)
	if err == nil {
		err = seen.writeDrifted(w)
	}
	if err != nil {
		return fmt.Errorf("printing the steps: %w", err)
	}
	return nil
}

func (seen StatusResult) writeDrifted(w io.Writer) error {
	drifted := false
	for _, o := range seen.Steps {
		if len(o.Drift) == 0 {
			continue
		}
		drifted = true
		if _, err := fmt.Fprintln(w, tfhosts.Printable(hostOf(o)+": "+o.Summary)); err != nil {
			return err
		}
	}
	if !drifted {
		return nil
	}
	_, err := fmt.Fprintln(w, "To see the differences: tf-hosts plan")
	return err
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
}

func (h stepHost) word() string {
	var words []string
	if h.drifted > 0 {
		words = append(words, fmt.Sprintf("%d drifted", h.drifted))
	}
	if h.unseen > 0 {
		words = append(words, fmt.Sprintf("%d not checked", h.unseen))
	}
	if words == nil {
		return "ok"
	}
	return strings.Join(words, "; ")
}

// stepHosts returns the hosts of steps in the order of the state.
func (seen StatusResult) stepHosts() []stepHost {
	var hosts []stepHost
	index := map[string]int{}
	for _, o := range seen.Steps {
		i, ok := index[o.Host]
		if !ok {
			i = len(hosts)
			index[o.Host] = i
			hosts = append(hosts, stepHost{name: hostOf(o), address: o.Host})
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

// WriteJSON prints a JSON document: {"nodes": […], "steps": […]}.
func (seen StatusResult) WriteJSON(w io.Writer, indent string) error {
	if err := tfhosts.WriteJSON(w, seen, indent); err != nil {
		return fmt.Errorf("printing the nodes: %w", err)
	}
	return nil
}

// stateWord describes a node in a word or two.
func stateWord(o tfhosts.Observed) string {
	switch {
	case o.Status != "":
		return string(o.Status)
	case len(o.Drift) > 0 && o.Pending != "":
		return "drifted: " + strings.Join(o.Drift, ",") + "; pending"
	case len(o.Drift) > 0:
		return "drifted: " + strings.Join(o.Drift, ",")
	case o.New:
		return "not deployed"
	case o.Tainted:
		return "tainted"
	case o.Wanted == "" && o.Pending != "":
		return "unknown; pending"
	case o.Wanted == "":
		return "unknown"
	case o.Pending != "":
		return "pending"
	}
	return "ok"
}

// besideRunning returns "same" for the path of the running system, and shortens others.
func besideRunning(o tfhosts.Observed, path string) string {
	if path != "" && path == o.Running {
		return "same"
	}
	return orDash(shortPath(path))
}

func bootedWord(o tfhosts.Observed) string {
	word := besideRunning(o, o.Booted)
	if o.NeedsReboot {
		word += ", needs reboot"
	}
	return word
}

func clock(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Local().Format("2006-01-02 15:04")
}
