package terminal

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Status prints a table of the nodes, a table of the hosts with steps, and a line for each step that has
// drifted.
func (t Tables) Status(w io.Writer, seen tfhosts.StatusResult) error {
	return errors.Join(t.writeNodes(w, seen.Nodes), t.writeSteps(w, seen.Steps))
}

// writeNodes prints the nodes that need attention first.
func (t Tables) writeNodes(w io.Writer, nodes []tfhosts.Observed) error {
	if len(nodes) == 0 {
		return nil
	}
	rows := [][]cell{cells(dim, "NODE", "STATE", "RUNNING", "SINCE", "NOTES")}
	if t.Verbose {
		rows[0] = cells(dim, "NODE", "STATE", "RUNNING", "DEFAULT", "BOOTED", "SINCE", "FAILED UNITS")
	}
	var okRows [][]cell
	var notOK, below []string
	for _, o := range nodes {
		details := cells("", orDash(versionOf(o.Running)), clock(o.Since), notes(o))
		if t.Verbose {
			details = cells("", orDash(nix.ShortPath(o.Running)), besideRunning(o, o.Default), bootedWord(o), clock(o.Since), orDash(strings.Join(o.FailedUnits, " ")))
		}
		row := append([]cell{{o.Node, bold}, {stateWord(o), green}}, details...)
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
	if len(notOK) > 0 && len(okRows) > unchangedShown { // the first rows may have scrolled out of view
		below = append(below, tfhosts.Wrap(fmt.Sprintf("%d of %d nodes are not ok: %s", len(notOK), len(nodes), strings.Join(notOK, ", ")), t.Width()))
	}
	return t.write(w, append(rows, okRows...), below...)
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

func (t Tables) writeSteps(w io.Writer, steps []tfhosts.ObservedStep) error {
	if len(steps) == 0 {
		return nil
	}
	rows := [][]cell{cells(dim, "HOST", "ADDRESS", "STEPS", "STATE")}
	for _, host := range stepHosts(steps) {
		rows = append(rows, cells("", host.name, host.address, strconv.Itoa(host.steps), host.word()))
	}
	var drifted []string
	for _, o := range steps {
		if len(o.Drift) > 0 {
			drifted = append(drifted, hostOf(o)+": "+o.Summary)
		}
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
}

func (h stepHost) word() string {
	var words []string
	if h.drifted > 0 {
		words = append(words, fmt.Sprintf("%d drifted", h.drifted))
	}
	if h.unseen > 0 {
		words = append(words, fmt.Sprintf("%d not checked", h.unseen))
	}
	return cmp.Or(strings.Join(words, "; "), "ok")
}

// stepHosts returns the hosts of steps in the order of the state.
func stepHosts(steps []tfhosts.ObservedStep) []stepHost {
	var hosts []stepHost
	index := map[string]int{}
	for _, o := range steps {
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
	return orDash(nix.ShortPath(path))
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
