package units

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Limits are the times of a watch.
type Limits struct {
	// Units is how long jobs have to end, and crashed services to start for the last time.
	Units time.Duration
	// Least is how long each service is watched after its start or reload.
	Least time.Duration
	// Steady is how long a service has to run after a crash.
	Steady time.Duration
	// Restarting is how long a service with Restart= is watched if it does not crash. With EndsWhenSettled, that may end earlier.
	Restarting      time.Duration
	EndsWhenSettled bool
}

// DefaultLimits returns the limits for a user who has set none.
func DefaultLimits() Limits {
	const steady = 15 * time.Second
	return Limits{Units: 30 * time.Second, Least: 2 * time.Second, Steady: steady, Restarting: steady, EndsWhenSettled: true}
}

// Longest returns how long a watch can take on a host that answers at once.
func (l Limits) Longest() time.Duration { return l.Units + l.Least + max(l.Steady, l.Restarting) }

const (
	// A service has settled if it has needed at most idleDemand in idleTime. That is 3% of a core; idle servers were measured at up to 1%.
	idleTime   = 2 * time.Second
	idleDemand = 60 * time.Millisecond
	// sampleTime is the time between two samples of sample_until.
	sampleTime = 250 * time.Millisecond
	// LongestPause is the longest time for which a Question lets the host wait.
	LongestPause = idleTime + sampleTime
)

// Question is what the next look asks for.
type Question struct {
	// Start and Reload are the broken units that the change has only reset. The host tries them again first.
	Start, Reload []string
	// Until is the uptime at which the host should look, or 0 for now. Meanwhile, it samples the load of the Cgroups.
	Until   time.Duration
	Cgroups []string
	// Units must be in the answer. Invocations are the starts of services that the last look has seen, or "".
	Units       []string
	Invocations string
}

// Args returns the arguments of a script: $1 and $2 are for sample_until, $3 has the units, $4 the invocations, and $5 and $6 the units to
// start and to reload.
func (q Question) Args() []string {
	until := strconv.FormatInt(int64((q.Until+hundredth-1)/hundredth), 10)
	words := func(list []string) string { return strings.Join(list, " ") }
	return []string{until, words(q.Cgroups), words(q.Units), q.Invocations, words(q.Start), words(q.Reload)}
}

// Goal says when Run returns.
type Goal int

const (
	// UntilLogin leaves out the first seconds of services without Restart=, so that the caller can log in meanwhile. The others come before
	// the login, because a VPN may start and then crash.
	UntilLogin Goal = iota
	// UntilClear waits for all units.
	UntilClear
	// UntilFailure is UntilClear, but ends as soon as a broken unit cannot recover.
	UntilFailure
)

// ErrRestarted means that the host has booted during a watch.
var ErrRestarted = errors.New("the host has restarted during the watch of its services")

// Watch follows the units of a host after a change, until it is clear which jobs succeed and which services stay up.
type Watch struct {
	Change Change
	Limits Limits
	// Announce gets a phrase when the watch begins to wait, and Warn a sentence when services crash. Both may be nil.
	Announce, Warn func(string)

	last    judge               // of the last look
	first   time.Duration       // the time of the first look
	samples map[string][]sample // by cgroup
	watched map[string]bool     // the units for which it has waited, or has had no time left to
	crashed map[string]bool     // the units that Warn has named
	passed  map[string]bool     // the invocation IDs of the services whose watch has ended well
	// isClosed is set after the first Run. Units that start later are not the change's: the login itself starts some.
	isClosed bool
}

// Run looks at the host at least once, and until the goal is reached. A later Run continues the watch. The error is from look, or is
// ErrRestarted. All times are the host's, so look must have a deadline.
func (w *Watch) Run(goal Goal, look func(Question) (Facts, error)) error {
	q, _ := w.next(goal)
	for isOver := false; !isOver; {
		f, err := look(q)
		if err != nil {
			return err
		}
		isFirst := w.first == 0
		if err := w.add(f); err != nil {
			return err
		}
		asked := q.Units
		q, isOver = w.next(goal)
		if isFirst {
			q.Start, q.Reload = w.retries()
		}
		if len(q.Start)+len(q.Reload) > 0 || w.lacksAny(q.Units, asked) {
			q.Until = 0
			isOver = false
		}
	}
	w.isClosed = true
	return nil
}

// Facts returns those of the last look.
func (w *Watch) Facts() Facts { return w.last.facts }

// Report returns how the units were at the last look.
func (w *Watch) Report() Report {
	r := w.last.report()
	for name := range w.watched {
		if u := w.last.now[name]; w.isJob(u) && w.last.counts(u, job) {
			r.Unfinished = append(r.Unfinished, name)
		}
	}
	r.Unfinished = tfhosts.Sorted(r.Unfinished)
	return r
}

// add takes the facts of a look.
func (w *Watch) add(f Facts) error {
	if w.first == 0 {
		w.first = f.Now
		w.watched = map[string]bool{}
		w.passed = map[string]bool{}
		w.crashed = map[string]bool{}
		w.Change = w.Change.orStored(f)
	} else if f.Boot != w.last.facts.Boot {
		return ErrRestarted
	}
	w.last = newJudge(f, w.Change, w.Limits.Steady)
	samples := map[string][]sample{}
	for _, u := range f.Units {
		if cgroup := u.Properties["ControlGroup"]; samples[cgroup] == nil {
			samples[cgroup] = recentSamples(u, slices.Concat(w.samples[cgroup], f.loads[cgroup]))
		}
	}
	w.samples = samples

	var waiting, crashing []string
	var longest time.Duration
	for name, u := range w.last.now {
		wait, isWatched := w.waitFor(u)
		if isWatched {
			w.watched[name] = true
		}
		if id := u.Properties["InvocationID"]; isWatched && id != "" {
			w.passed[id] = wait.latest <= f.Now && w.last.healthOf(u) == well
		}
		if wait.latest <= f.Now || wait.allowsLogin {
			continue
		}
		waiting = append(waiting, name)
		longest = max(longest, wait.latest-f.Now)
		if w.last.healthOf(u) == crashed && !w.crashed[name] {
			w.crashed[name] = true
			crashing = append(crashing, name)
		}
	}
	if max(len(w.watched), len(w.passed)) > mostUnits {
		return ErrAnswer
	}
	if len(waiting) > 0 && w.Announce != nil {
		w.Announce(fmt.Sprintf("watching %s for up to %.0f s", tfhosts.SomeOf(tfhosts.Sorted(waiting)), max(1, longest.Seconds())))
		w.Announce = nil
	}
	if len(crashing) > 0 && w.Warn != nil {
		w.Warn(fmt.Sprintf("crashed since the change: %s; giving it up to %.0f s to recover", tfhosts.SomeOf(tfhosts.Sorted(crashing)), w.Limits.Units.Seconds()))
	}
	return nil
}

// next returns the next question, and whether the goal is reached without it.
func (w *Watch) next(goal Goal) (q Question, isOver bool) {
	j := w.last
	q.Invocations = j.facts.invocations
	q.Units = slices.Concat(strings.Fields(w.Change.Unit), w.Change.Unstarted)
	if w.first == 0 {
		q.Units = append(q.Units, w.Change.Reloaded...)
	}
	isLost := false
	for name, u := range j.now {
		h := j.healthOf(u)
		wait, _ := w.waitFor(u)
		isWaiting := wait.latest > j.facts.Now
		isReported := j.isFailing(u, h) || j.isOldFailure(u)
		if isWaiting || isReported || w.Change.Unit != "" {
			q.Units = append(q.Units, name)
		}
		if h.isJob() && w.Change.Before != nil {
			q.Units = append(q.Units, u.timers()...)
		}
		q.Units = append(q.Units, j.followers(u)...)
		switch {
		case !isWaiting:
			isLost = isLost || h.fails() && j.counts(u, h)
		case !wait.allowsLogin || goal != UntilLogin:
			q.Until = max(q.Until, min(wait.earliest, wait.latest, j.facts.Now+LongestPause))
			q.Cgroups = append(q.Cgroups, strings.Fields(wait.cgroup)...)
		}
	}
	q.Units = tfhosts.Sorted(slices.DeleteFunc(q.Units, func(name string) bool { return !unitName.MatchString(name) }))
	slices.Sort(q.Cgroups)
	return q, q.Until == 0 || isLost && goal == UntilFailure
}

// lacksAny reports whether the last look has neither asked for one of some units, nor found it. asked is sorted.
func (w *Watch) lacksAny(names, asked []string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		_, isKnown := w.last.now[name]
		_, wasAsked := slices.BinarySearchFunc(asked, name, tfhosts.CompareNatural)
		return !isKnown && !wasAsked
	})
}

// retries returns the broken units that a switch or a boot has only reset. A unit that nothing wants is never among them.
func (w *Watch) retries() (start, reload []string) {
	for _, name := range slices.Sorted(maps.Keys(w.last.now)) {
		switch u := w.last.now[name]; {
		case w.Change.Before == nil || !w.last.isListed(u):
		case w.last.healthOf(u) == cleared:
			start = append(start, name)
		case w.last.healthOf(u) == clearedReload:
			reload = append(reload, name)
		}
	}
	return start, reload
}

// wait is the time at which the watch of one unit ends: not before earliest, and not after latest. The zero value has ended.
type wait struct {
	earliest, latest time.Duration
	// cgroup is set if its load decides when.
	cgroup      string
	allowsLogin bool
}

// waitFor returns how long a unit needs the watch, and false if the watch is not about it.
func (w *Watch) waitFor(u Unit) (_ wait, isWatched bool) {
	j := w.last
	h := j.healthOf(u)
	counts := j.counts(u, h)
	isLate := w.isClosed && !w.watched[u.Name] && h != crashed
	if w.Change.Before == nil || isLate || h == ignored {
		return wait{}, false
	}
	if !counts && (isUserManager(u) || !j.isOldFailure(u)) {
		return wait{}, false
	}

	// The longer a result takes, the less often the host is asked for it.
	end := w.first + w.Limits.Units
	forResult := wait{earliest: j.facts.Now + max(sampleTime, (j.facts.Now-w.first)/4), latest: end}
	switch {
	case w.isJob(u):
		if j.isOurJob(u) || h == jobAgain && counts {
			return forResult, true
		}
	case h.fails() && !counts: // an old failure has not recovered, and only warns
	case h == crashed:
		if u.isRunning() && j.isSince(u.activated) && u.activated <= end {
			forResult.latest = max(end, u.activated+w.Limits.Steady)
		}
		return forResult, true
	case h == failed && u.is("Transient", "yes"): // the program that has made this unit may try again
		return forResult, true
	case h.fails(), w.passed[u.Properties["InvocationID"]]:
	case u.is("ActiveState", "deactivating") && (w.watched[u.Name] || j.isSince(u.started)): // it may be failing
		return forResult, true
	case u.isRunning() && j.isSince(u.changed) && u.activated <= end:
		return w.waitForService(u, end), true
	}
	return wait{}, false
}

// isJob reports whether the watch waits for a job of a unit. A switch ends after its stops and reloads, but systemctl does not wait for followers.
func (w *Watch) isJob(u Unit) bool {
	h := w.last.healthOf(u)
	isBusyFollower := w.Change.Unit != "" && u.hasJob() && h != crashed
	return h.isJob() || isBusyFollower
}

// waitForService returns how long to watch a service that the change has started or reloaded, and that has not crashed.
func (w *Watch) waitForService(u Unit, end time.Duration) wait {
	j := w.last
	if !j.isSince(u.activated) {
		due := min(u.changed, end) + w.Limits.Least
		return wait{earliest: due, latest: due, allowsLogin: true}
	}
	cgroup := u.Properties["ControlGroup"]
	samples := w.samples[cgroup]
	least := u.activated + w.Limits.Least
	isOurOwn := cgroup != "" && cgroup == j.facts.cgroup // without pam_systemd, the script runs in the SSH server, and would measure itself
	if w.Limits.EndsWhenSettled && !isOurOwn {
		least += min(stallOf(u, samples), w.Limits.Steady)
	}
	full := max(least, u.activated+w.Limits.Restarting)
	switch {
	case u.is("Restart", "no"):
		return wait{earliest: least, latest: least, allowsLogin: true}
	case !w.Limits.EndsWhenSettled, j.isOldFailure(u): // an earlier watch may have seen an old failure settle
		return wait{earliest: full, latest: full}
	case isOurOwn:
		return wait{earliest: least, latest: least}
	}
	at, hasSettled := settlesAt(samples, j.facts.Now)
	if hasSettled {
		return wait{}
	}
	return wait{earliest: at, latest: full, cgroup: cgroup}
}

// stallOf returns how long a service has waited for a busy host since its start. That time does not count as its first seconds.
func stallOf(u Unit, samples []sample) time.Duration {
	if len(samples) == 0 {
		return 0
	}
	last := samples[len(samples)-1]
	if last.stall > last.at-u.started { // the cgroup is older than this start
		return 0
	}
	return last.stall.Truncate(sampleTime)
}

// recentSamples returns the last samples of the current start of a service. In the result, listens is set from the moment that it was ready.
func recentSamples(u Unit, samples []sample) []sample {
	samples = slices.DeleteFunc(samples, func(s sample) bool { return s.at+hundredth < u.activated })
	isReady := strings.HasPrefix(u.Properties["Type"], "notify") || u.is("Type", "dbus")
	for i := range samples {
		isReady = isReady || samples[i].listens
		samples[i].listens = isReady
	}
	return samples[max(0, len(samples)-64):]
}

// settlesAt returns the earliest time at which a service can have settled, and whether it has. Listening alone proves nothing: many servers
// listen first, and then fail while they load. But those are busy until they fail.
func settlesAt(samples []sample, now time.Duration) (at time.Duration, hasSettled bool) {
	for _, s := range samples {
		last := samples[len(samples)-1]
		if demand := last.demand - s.demand; s.listens && demand >= 0 && demand <= idleDemand {
			return s.at + idleTime, s.at+idleTime <= last.at
		}
	}
	return now + LongestPause, false
}
