package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"pgregory.net/rapid"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

var (
	yearSeeds = flag.String("year.seeds", "28", "the seeds of TestSlowYear")
	yearSteps = flag.Int("year.steps", 8, "the steps for each seed of TestSlowYear")
)

// A year is the shape of a project and what happens to it. A step takes seconds, so it is drawn in advance, and never shrunk.
type year struct {
	shape shape
	steps []yearStep
}

// yearStep is some events, and then an apply. The numbers choose among the hosts of that moment.
type yearStep struct {
	events []string
	hosts  []int
	who    string
	how    string
	killAt string
	// atDesk adds an apply on the machine of the local node.
	atDesk bool
	// incident is a bad release of the nodes after the step, and what people do before they fix it. It may be empty.
	incident []string
}

// uniform draws one of some values. SampledFrom prefers the first ones.
func uniform[T any](t *rapid.T, values ...T) T {
	n := 0
	for range 10 {
		if n *= 2; rapid.Bool().Draw(t, "bit") {
			n++
		}
	}
	return values[n%len(values)]
}

func drawYear(t *rapid.T) (y year) {
	flip := func() bool { return uniform(t, false, true) }
	y.shape = shape{batches: flip(), waves: flip(), keys: flip(), fixedAddresses: flip(), keysInGraph: flip()}
	for range *yearSteps {
		s := yearStep{
			who:    uniform(t, "ann", "bob", "runner"),
			how:    uniform(t, "direct", "direct", "saved", "saved", "on", "batches", "killed"),
			killAt: uniform(t, "run.lock", "apply", "apply.done", "machines.read", "machines.forget", "machines.rename", "contact", "wave.begin", "run.unlock"),
		}
		for range uniform(t, 1, 2, 3) {
			s.events = append(s.events, uniform(t, "system", "system", "release", "release", "bad release", "key", "add node", "add app", "remove", "replace", "replace", "dies"))
			s.hosts = append(s.hosts, uniform(t, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11))
		}
		y.steps = append(y.steps, s)
	}
	y.shape.optional, y.shape.local = flip(), flip()
	for i := range y.steps {
		y.steps[i].atDesk = y.shape.local && uniform(t, false, false, false, true)
	}
	for i := range y.steps {
		if uniform(t, 0, 1, 2, 3, 4, 5, 6, 7) > 0 && i < len(y.steps)-1 {
			continue
		}
		incident := []string{uniform(t, "bad system", "bad key"), uniform(t, "apply", "kill")}
		for range uniform(t, 2, 3) {
			incident = append(incident, uniform(t, "commit", "commit", "rollback", "undo", "apply", "kill"))
		}
		y.steps[i].incident = incident
	}
	return y
}

// TestSlowYear lets people and fresh runners change a project at random. Its rules are:
//
//  1. Exit 0 means that the hosts match the project.
//  2. With healthy hosts and a good version, one apply succeeds, and the next plan is empty.
//  3. With --skip-unreachable, a dead host keeps no other host from its change.
//  4. A bad version reaches only one batch.
//  5. --on changes no machine and no other host.
//  6. Without that flag, neither does an optional host that is off, nor a local one that is elsewhere. Each gets its system later.
//  7. No host of a later wave gets a release that is bad on an earlier one, whatever people try.
//  8. plan and status answer the same from an empty working directory.
//  9. rollback --last takes a bad system from the canary, however often it was tried or undone, and changes no other host.
//
// It allows two detours. After a kill, the same person runs the command again, with --reclaim-own-lock. And while the removal of a
// machine is pending, --on may be refused for a host of the circuit, because OpenTofu cannot leave that removal out of its plan.
func TestSlowYear(t *testing.T) {
	t.Parallel()
	for seed := range strings.SplitSeq(*yearSeeds, ",") {
		t.Run(seed, func(t *testing.T) {
			t.Parallel()
			n, err := strconv.Atoi(seed)
			if err != nil {
				t.Fatal(err)
			}
			y := rapid.Custom(drawYear).Example(n)
			t.Logf("%+v", y.shape)
			e := newEstate(t, y.shape, "n1", "n2", "a1", "a2")
			e.converge("apply")
			for i, step := range y.steps {
				e.takeStep(i, step)
			}
		})
	}
}

func (e *estate) takeStep(i int, s yearStep) {
	e.t.Helper()
	var happened []string
	for j, event := range s.events {
		happened = append(happened, event+" "+e.happen(event, s.hosts[j]))
	}
	if s.who == "runner" {
		s.who += fmt.Sprint(i)
	}
	e.t.Logf("step %d: %s; %s applies: %s (kill at %s); dead: %v", i, strings.Join(happened, ", "), s.who, s.how, s.killAt, tfhosts.SortedNames(e.dead))
	who, skip := e.with("BOOTSTRAP_STATE_DIR="+filepath.Join(e.dir, "work", s.who)), []string(nil)
	isMissed := slices.ContainsFunc(tfhosts.SortedNames(e.dead), func(name string) bool { return !e.isOptional(name) })
	if isMissed {
		skip = []string{"--skip-unreachable"}
	}
	args := slices.Concat([]string{"apply", allowMachines}, skip)
	switch s.how {
	case "on":
		e.applyToOne(who, s.hosts[0])
	case "saved":
		who.want(0, slices.Concat([]string{"plan", "-out=saved"}, skip)...)
		args = []string{"apply", "saved"}
	case "batches":
		args = append(args, "--batch-size=1")
	case "killed":
		e.applyUntil(who, s.killAt, args)
		args = append(args, "--reclaim-own-lock")
	}
	res := who.tfHosts(args...)

	alive := slices.DeleteFunc(e.names(), func(name string) bool { return e.dead[name] })
	hasApp := slices.ContainsFunc(alive, func(name string) bool { return !isNode(name) })
	inBatches := e.shape.batches || s.how == "batches"
	switch {
	case e.version == badVersion && hasApp:
		if bad := e.withBadVersion(); res.code == 0 || inBatches && len(bad) > 1 {
			e.t.Fatalf("exit %d, and the bad version has reached %q\n%s", res.code, bad, res.stderr)
		}
		e.release(e.next())
		res = who.tfHosts(slices.Concat([]string{"apply", allowMachines}, skip)...)
	case len(e.dead) > 0 && isMissed == (res.code == 0):
		e.t.Fatalf("exit %d while %v do not answer\n%s", res.code, e.dead, res.stderr)
	}
	if len(e.dead) > 0 {
		e.wantDone(res, alive...)
		if e.version == badVersion {
			e.release(e.next())
		}
		for _, name := range tfhosts.SortedNames(e.dead) {
			e.setDead(name, false)
		}
		res = who.tfHosts("apply")
	}
	if res.code != 0 {
		e.t.Fatalf("exit %d\n%s", res.code, res.stderr)
	}
	if s.atDesk {
		e.applyAtTheDesk()
	}
	e.wantConverged(res)
	if s.incident != nil {
		e.goThrough(s.incident, who)
	}
}

// goThrough gives all nodes a release that breaks a unit. It stays bad during some events, and is then fixed. n1 is the canary.
func (e *estate) goThrough(incident []string, who *rig) {
	e.t.Helper()
	e.t.Logf("incident: %s", strings.Join(incident, ", "))
	names := slices.DeleteFunc(e.names(), func(name string) bool { return !isNode(name) })
	commit := func(unit string) {
		for _, name := range names {
			e.systems[name] = e.system(name, fleettest.ClosureSpec{Version: e.next(), Units: map[string]string{"app.service": unit}})
		}
	}
	const good = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c '! grep -s " + badVersion + " /var/lib/token'\n"
	e.runner["waves"] = [][]string{{"n1"}}
	unit := fleettest.FailingUnit()
	if incident[0] == "bad key" && e.shape.keys {
		unit = good
		commit(good)
		e.restartWithKey("app.service")
		who.want(0, "apply")
		e.key = badVersion
		e.write()
	} else {
		commit(unit)
	}

	applyAfresh := func() result {
		res := e.freshRunner().tfHosts("apply", "--allow=resume") // without a fix
		if res.code != tfhosts.ExitNodesFailed {
			e.t.Fatalf("exit %d during an incident\n%s", res.code, res.stderr)
		}
		return res
	}
	for _, event := range append(incident[1:], "apply") {
		e.wantOnly("n1", func() result {
			switch event {
			case "commit":
				commit(unit)
			case "rollback": // it is refused if the system before is bad, too
				return e.freshRunner().tfHosts("rollback", "n1")
			case "undo":
				res := e.freshRunner().tfHosts("rollback", "--last", "--auto-approve")
				_, err := e.host("n1").Shell(e.t.Context(), "! grep -s 'on purpose' /run/current-system/etc/systemd/system/app.service")
				if unit != good && (res.code != 0 || err != nil) { // it cannot undo a key
					e.t.Fatalf("exit %d for the undo: %v\n%s", res.code, err, res.stderr)
				}
				return res
			case "kill":
				e.applyUntil(who, "apply.done", []string{"apply", "--allow=resume"})
				return who.want(0, "refresh", "--reclaim-own-lock")
			}
			return applyAfresh()
		})
	}
	for _, args := range [][]string{{"plan", "-detailed-exitcode"}, {"status"}} {
		own := who.tfHosts(args...)
		if fresh := e.freshRunner().tfHosts(args...); own.code != fresh.code || own.stdout != fresh.stdout {
			e.t.Fatalf("%s: exit %d\n%s\nbut from an empty working directory, exit %d\n%s", args[0], own.code, own.stdout, fresh.code, fresh.stdout)
		}
	}

	e.rotateKey()
	e.restartWithKey()
	for _, name := range names {
		e.changeSystem(name)
	}
	e.converge("apply")
	if !e.shape.waves {
		delete(e.runner, "waves")
	}
}

// freshRunner returns the rig with an empty working directory.
func (e *estate) freshRunner() *rig {
	return e.with("BOOTSTRAP_STATE_DIR=" + filepath.Join(e.t.TempDir(), "work"))
}

// restartWithKey sets the units that a new key restarts.
func (e *estate) restartWithKey(units ...string) {
	for _, node := range e.nodes {
		if keys, ok := node["keys"].(map[string]any); ok {
			keys["token"].(map[string]any)["restart"] = append([]string{}, units...)
		}
	}
}

// happen lets an event happen to one of the hosts, and returns its name. The first node and one host of the circuit always stay.
func (e *estate) happen(event string, choice int) (name string) {
	e.t.Helper()
	pick := func(keep func(string) bool) string {
		names := slices.DeleteFunc(e.names(), func(name string) bool { return !keep(name) })
		if len(names) == 0 {
			return ""
		}
		return names[choice%len(names)]
	}
	switch event {
	case "system":
		name = pick(isNode)
		e.changeSystem(name)
	case "release":
		e.release(e.next())
	case "bad release":
		e.release(badVersion)
	case "key":
		e.rotateKey()
	case "add node", "add app":
		if len(e.machines) < 6 {
			name = event[4:5] + fmt.Sprint(100+e.changes)
			e.addHost(name)
		}
	case "remove":
		if name = pick(func(name string) bool { return name != "n1" && name != "a1" }); name != "" {
			e.removeHost(name)
		}
	case "replace":
		name = pick(func(string) bool { return true })
		e.replaceHost(name)
	case "dies":
		name = pick(func(name string) bool { return !e.isReplaced(name) })
		if name != "" && len(e.dead) == 0 {
			e.setDead(name, true)
		}
	}
	return name
}

// isReplaced reports whether the next apply creates or replaces a machine.
func (e *estate) isReplaced(name string) bool { return e.cloud.Machine(name) == e.outgoing[name] }

// applyToOne applies to a host that exists and answers.
func (e *estate) applyToOne(who *rig, choice int) {
	e.t.Helper()
	names := slices.DeleteFunc(e.names(), func(name string) bool { return e.dead[name] || e.isReplaced(name) })
	if len(names) == 0 || e.version == badVersion {
		return
	}
	name := names[choice%len(names)]
	res := e.wantOnly(name, func() result { return who.tfHosts("apply", "--on", name, "-auto-approve") })
	isRemoved := func(name string) bool { return e.machines[name] == nil && e.cloud.Machine(name) != nil }
	if res.code == tfhosts.ExitUsage && !isNode(name) && slices.ContainsFunc(tfhosts.SortedNames(e.cloud.Created()), isRemoved) {
		return
	}
	if res.code != 0 {
		e.t.Fatalf("exit %d for --on %s\n%s", res.code, name, res.stderr)
	}
	e.wantDone(res, name)
}

// applyUntil kills an apply when it comes to an operation.
func (e *estate) applyUntil(who *rig, killAt string, args []string) {
	e.t.Helper()
	var running atomic.Pointer[os.Process]
	cmd, _, _ := who.with(asksAll + "=1").asking(func(op string) {
		if p := running.Load(); op == killAt && p != nil {
			_ = p.Signal(syscall.SIGKILL) // it may have ended
		}
	}).command(args...)
	if err := cmd.Start(); err != nil {
		e.t.Fatal(err)
	}
	running.Store(cmd.Process)
	_ = cmd.Wait() // the next apply shows the result
}
