package steps

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
)

// This file connects service steps and handlers to package units, which judges the units of nodes too.

var (
	// After an upgrade of libc, systemd may take a while to replace itself.
	unitFacts = "systemd_patience=30\n" + withoutComments(units.Functions)
	readUnits = unitFacts + `command -v systemctl >/dev/null || { echo r the host does not run systemd; exit 0; }
print_units "$*" '' '' || echo r systemctl did not print the state of the unit
`
	watchUnits = unitFacts + `sample_until "$1" "$2" && print_units "$3" '' watch` + "\n"
	logUnits   = withoutComments(units.LogFunction) + `for unit; do unit_log "$unit"; done` + "\n"
)

// observeUnits returns the observe of a type whose steps each have a unit. It reads all of them with one call of systemctl.
func observeUnits(parse func(*Step, units.Facts, units.Unit) Reading) func([]*Step) query {
	return func(steps []*Step) query {
		var names []string
		for _, s := range steps {
			names = append(names, unitName(cmp.Or(s.Args.Text("name"), "system.slice"))) // a daemon-reload has no unit
		}
		return query{script: readUnits, args: names, read: func(out string) ([]Reading, error) {
			facts, err := units.Parse(out)
			if err != nil || len(facts.Units) != len(steps) { // in a chroot, systemctl prints nothing and succeeds
				err = errNoUnit
			}
			err = cmp.Or(unreadableIn(out), err)
			readings := make([]Reading, len(steps))
			for i, s := range steps {
				if err != nil || facts.Units[i].Properties["ActiveState"] == "" {
					readings[i].Err = cmp.Or(err, errNoUnit)
					continue
				}
				readings[i] = parse(s, facts, facts.Units[i])
				readings[i].unit = facts.Units[i]
				readings[i].units = facts
			}
			return readings, nil
		}}
	}
}

var errNoUnit = errors.New("systemctl did not print the state of the unit")

// watchLimits returns the limits of a node, unless the step has the argument settle.
func (s *Step) watchLimits() units.Limits {
	l := units.DefaultLimits()
	if s.Args.Has("settle") {
		l.Least = time.Duration(s.seconds("settle")) * time.Second
		l.Restarting = 0
		l.EndsWhenSettled = false
	}
	return l
}

// watch judges the unit of a step that has started, restarted or reloaded it. after and failure are the results of that change, and watch
// returns those of the step.
//
// Two failures are left to the watch. The unit may carry the connection, as a VPN does. And systemd may repeat a start that has failed.
func (h *Host) watch(ctx context.Context, s *Step, action string, before Reading, after *Reading, failure error) (*Reading, error) {
	c := units.Change{Before: &before.units, Unit: before.unit.Name}
	isCutOff := errors.Is(failure, remote.ErrLost)
	mayRecover := after != nil && c.MayRecover(after.units)
	if failure != nil && !isCutOff && !mayRecover {
		return after, failure
	}
	warn := func(sentence string) { h.cfg.Events.Warn("units.watch", h.cfg.Name+": "+sentence) }
	w := units.Watch{Change: c, Limits: s.watchLimits(), Warn: warn}
	ctx, cancel := context.WithTimeout(ctx, w.Limits.Longest()+5*time.Minute) // with the time for a new login
	defer cancel()
	looks := 0
	err := w.Run(units.UntilFailure, func(q units.Question) (units.Facts, error) {
		out, err := h.askUnits(ctx, "units.watch", watchUnits, q.Args())
		if err != nil {
			return units.Facts{}, err
		}
		facts, err := units.Parse(out)
		if looks++; err == nil && isCutOff && !c.HasArrived(facts) {
			err = errNotArrived
		}
		return facts, err
	})
	op := s.Type.Name + "." + action
	switch {
	case errors.Is(err, errNotArrived):
		return nil, failure
	case err != nil:
		return nil, fmt.Errorf("%s on %q: watching %s: %w", op, h.cfg.Name, c.Unit, err)
	}

	r := w.Report()
	if len(r.OldFailures) > 0 {
		warn("these units fail, but not because of " + s.Title() + ": " + tfhosts.SomeOf(r.OldFailures))
	}
	if len(r.Broken) > 0 {
		log, _ := h.askUnits(ctx, "units.log", logUnits, r.Broken[:min(len(r.Broken), 3)]) // the error is clear without it
		lines := append([]string{"these units failed: " + tfhosts.SomeOf(r.Broken)}, tfhosts.LastLines(log, 30)...)
		return after, &ScriptError{Host: h.cfg.Name, What: op, Code: codeRefused, Output: strings.Join(lines, "\n")}
	}
	if len(r.Unfinished) > 0 {
		warn("still starting, so the result is not known yet: " + tfhosts.SomeOf(r.Unfinished))
	}
	if looks > 1 || failure != nil { // the reading is out of date
		h.DropCache()
		return nil, nil
	}
	return after, nil
}

// errNotArrived means that the connection was lost before systemd got the request.
var errNotArrived = errors.New("the unit is unchanged")

// askUnits runs a script that only reads. If the connection is lost, it logs in again.
func (h *Host) askUnits(ctx context.Context, op, text string, args []string) (string, error) {
	if h.cfg.Fault != nil {
		if err := h.cfg.Fault(op); err != nil {
			return "", err
		}
	}
	b := newBatch()
	b.add(section{script: text, args: args})
	answers, res, err := b.run(ctx, h, script{limit: readLimit, again: true})
	if err != nil {
		return "", err
	}
	if answers[0].code != 0 {
		return "", &ScriptError{Host: h.cfg.Name, What: op, Code: answers[0].code, Output: endOf(string(res.Stderr), 3)}
	}
	return answers[0].out, nil
}
