package units

import (
	"cmp"
	"errors"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Facts are the answer of a host to one look. The host may lie. All times are uptimes of that host, and 0 means never.
type Facts struct {
	// Boot is the boot ID. Now is a moment before systemd was asked.
	Boot string
	Now  time.Duration
	// Units are in the order of the answer. Their names are valid unit names.
	Units []Unit
	// Listed has the units that earlier deploys have broken, or have left running as jobs.
	Listed map[string]bool
	// Before has the facts from before a change that no deployer has judged yet, or is nil. If several changes are unchecked, they are from
	// before the first one. Change is the ID of the last one.
	Before *Facts
	Change string
	// Self is the invocation ID of the unit that runs tf-hosts, or "". The caller sets it.
	Self string

	ended       time.Duration // when the activation of Change has ended, if that was in this boot
	hasJournal  bool
	invocations string              // identifies the current start of each service
	cgroup      string              // of the script
	loads       map[string][]sample // by cgroup, oldest first
	startedOnce map[string]bool     // listed units with a successful start since they were listed, in any boot
}

// Unit is a unit as systemd reports it.
type Unit struct {
	Name string
	// Properties are those of systemctl(1) that are not empty.
	Properties map[string]string

	// started is when it last left the inactive state, activated when it became active, and changed when it last changed in any way.
	started, activated, changed time.Duration
	events                      []event // its last ones, oldest first
}

// event is a message of systemd about a unit.
type event struct {
	at        time.Duration
	id        string
	jobResult string
}

// The IDs of messages, from sd-messages.h.
const (
	unitFailed       = "d9b373ed55a64feb8242e02dbe79a49c" // a run has ended with a failure
	unitSucceeded    = "7ad2d189f7e94e70a38c781354912448" // a run has ended with a success, or was stopped
	restartScheduled = "5eb03494b6584870a536b337290809b3" // because of Restart=
	startDone        = "39f53479d3a045ac8e11786248231fbf"
	startFailed      = "be02cf6855d2428ba40df7e9d022f03d" // also if only a dependency has failed
	reloadEnded      = "7b05ebc668384222baa8881179cfda54"
)

// sample has the counters of a cgroup at one moment.
type sample struct {
	at time.Duration
	// demand is how long it has used a processor, or has waited for one, for a disk or for memory. stall is the longest of those waits.
	demand, stall time.Duration
	listens       bool
}

// mostUnits limits the memory that an answer can take.
const mostUnits = 20_000

// ErrAnswer means that an answer lacks the facts, or has more than 20,000 units.
var ErrAnswer = errors.New("the host's answer about its units is incomplete or too long")

var unitName = regexp.MustCompile(`^[\w:.@\\-]{1,255}$`)

// Parse reads these lines of an answer, and ignores all others. The error is ErrAnswer.
//
//	boot_id ID, uptime HUNDREDTHS, cgroup PATH    when and where the script has run
//	property NAME=VALUE, event FIELD=VALUE        belong to the next line "unit NAME"
//	load CGROUP UPTIME USED CPU IO MEMORY SOCKET  see print_load
//	journal FIELD=VALUE, date SECONDS UPTIME      see print_clock
//	invocations ID...                             see print_host
//	listed UNIT [started]                         the list of broken units
//	unchecked ID, before LINE                     the change that nobody has judged, and the answer from before it
//	ended BOOT HUNDREDTHS                         when the activation of that change has ended
func Parse(answer string) (Facts, error) {
	f, before, err := parse(answer)
	if err == nil && f.Before != nil {
		*f.Before, _, _ = parse(before) // a power cut may have emptied them; then nothing is excused
	}
	return f, err
}

func parse(answer string) (_ Facts, before string, _ error) {
	f := Facts{Listed: map[string]bool{}, startedOnce: map[string]bool{}, loads: map[string][]sample{}}
	u := Unit{Properties: map[string]string{}}
	var earlier strings.Builder
	var c clocks
	var ended string
	for line := range strings.Lines(answer) {
		key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		switch key {
		case "boot_id":
			f.Boot = value
		case "uptime":
			f.Now = hundredths(value)
		case "cgroup":
			f.cgroup = value
		case "invocations":
			f.invocations = value
		case "property":
			name, text, _ := strings.Cut(value, "=")
			u.Properties[name] = text
		case "event":
			u.events = addField(u.events, value)
		case "unit":
			if unitName.MatchString(value) {
				u.Name = value
				f.Units = append(f.Units, u)
			}
			u = Unit{Properties: map[string]string{}}
		case "load":
			if words := strings.SplitN(value, " ", 7); len(words) == 7 {
				f.loads[words[0]] = append(f.loads[words[0]], sampleOf(words[1:]))
			}
		case "journal", "date":
			c.read(value)
		case "listed":
			if name, note, _ := strings.Cut(value, " "); unitName.MatchString(name) {
				f.Listed[name] = true
				f.startedOnce[name] = note == "started"
			}
		case "unchecked":
			f.Change = value
			f.Before = &Facts{}
		case "ended":
			ended = value
		case "before":
			earlier.WriteString(value + "\n")
		}
		if max(len(f.Units), len(f.Listed), len(f.loads)) > mostUnits {
			return Facts{}, "", ErrAnswer
		}
	}
	if f.Boot == "" || f.Now == 0 {
		return Facts{}, "", ErrAnswer
	}
	if boot, at, _ := strings.Cut(ended, " "); boot == f.Boot {
		f.ended = hundredths(at)
	}
	f.hasJournal = c.monotonic != 0
	for i := range f.Units {
		f.Units[i].setTimes(c.skew())
	}
	return f, earlier.String(), nil
}

// addField adds a field of the journal to the last event. The time begins a new one.
func addField(events []event, field string) []event {
	name, value, _ := strings.Cut(field, "=")
	switch last := len(events) - 1; {
	case name == "__MONOTONIC_TIMESTAMP":
		return append(events, event{at: micros(value)})
	case last < 0:
	case name == "MESSAGE_ID":
		events[last].id = value
	case name == "JOB_RESULT":
		events[last].jobResult = value
	}
	return events
}

func sampleOf(words []string) sample {
	cpu, disk, memory := micros(words[2]), micros(words[3]), micros(words[4])
	return sample{
		at:      hundredths(words[0]),
		demand:  micros(words[1]) + cpu + disk + memory,
		stall:   max(cpu, disk, memory),
		listens: words[5] == "listens",
	}
}

// clocks relate the monotonic clock of systemd, which a shell cannot read, to the uptime.
type clocks struct {
	monotonic, realtime time.Duration // of the newest message in the journal
	date, uptime        time.Duration // now
}

func (c *clocks) read(line string) {
	switch name, value, _ := strings.Cut(line, "="); name {
	case "__MONOTONIC_TIMESTAMP":
		c.monotonic = micros(value)
	case "__REALTIME_TIMESTAMP":
		c.realtime = micros(value)
	default:
		date, uptime, _ := strings.Cut(line, " ")
		c.date, _ = time.ParseDuration(strings.TrimRight(date, ".%N") + "s") // some programs know no nanoseconds
		c.uptime = hundredths(uptime)
	}
}

// skew returns how far the uptime is ahead of systemd's clock. That is 0 on most hosts. But the uptime of a laptop includes its sleep, and that
// of an LXC container begins with the container.
func (c *clocks) skew() time.Duration {
	skew := c.uptime - (c.monotonic + c.date - c.realtime)
	if c.monotonic == 0 || c.date == 0 || skew.Abs() < 2*time.Second {
		return 0
	}
	return skew
}

// setTimes converts the times of systemd to uptimes.
func (u *Unit) setTimes(skew time.Duration) {
	uptime := func(property string) time.Duration {
		if at := micros(u.Properties[property+"TimestampMonotonic"]); at != 0 {
			return at + skew
		}
		return 0
	}
	u.started = uptime("InactiveExit")
	u.activated = uptime("ActiveEnter")
	u.changed = uptime("StateChange")
	for i := range u.events {
		u.events[i].at += skew
	}
}

func micros(text string) time.Duration {
	n, _ := strconv.ParseUint(text, 10, 53) // 0 if it is not a number
	return time.Duration(n) * time.Microsecond
}

const hundredth = 10 * time.Millisecond

func hundredths(text string) time.Duration {
	n, _ := strconv.ParseUint(text, 10, 38) // 0 if it is not a number
	return time.Duration(n) * hundredth
}

// is reports whether a property has a value.
func (u Unit) is(property, value string) bool { return u.Properties[property] == value }

// isNot reports whether the unit has a property, with another value. For example, only services have Restart.
func (u Unit) isNot(property, value string) bool {
	return cmp.Or(u.Properties[property], value) != value
}

// related returns the units in some properties. systemctl quotes names with a backslash.
func (u Unit) related(properties ...string) (names []string) {
	for _, property := range properties {
		for word := range strings.FieldsSeq(u.Properties[property]) {
			if name := strings.ReplaceAll(strings.Trim(word, `"`), `\\`, `\`); unitName.MatchString(name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// byName returns the units by their names.
func (f Facts) byName() map[string]Unit {
	all := make(map[string]Unit, len(f.Units))
	for _, u := range f.Units {
		all[u.Name] = u
	}
	return all
}
