// Package system observes the NixOS system that a host runs, and compares it with the one
// that it should run.
package system

import (
	"context"
	_ "embed" // the scripts
	"fmt"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
	"fediversity.eu/tf-hosts/runner/host"
)

// The goals of a deploy, in the words of switch-to-configuration. Only Switch and Boot change
// what the host boots.
const (
	Switch      = "switch"
	Boot        = "boot"
	Test        = "test"
	DryActivate = "dry-activate"
)

// Wanted is the system that a host should have.
type Wanted struct {
	// Path is the store path of the system.
	Path string
	// Source is the store path whose closure this machine may send to the host: Path, or its derivation if the host builds the
	// system itself. It is empty if the host has named the system, as in a rollback or a reboot. The host then gets nothing.
	Source string
	// Goal decides where the host should have it: running, booting next, or both.
	Goal string
}

// State is what a host claims to run. Running, Booted, Profile and Unwrapped are store paths, or empty if the host has none.
// Other texts can be anything, so only compare them, show them, or send them back to the host.
type State struct {
	Running, Booted string
	// Specialisation is the name of the specialisation of Running that the host runs, if it runs one.
	// DefaultSpecialisation is the same for Default.
	Specialisation, DefaultSpecialisation string
	// CallsItselfInstaller is also set for a system on a disk, such as an image for SD cards.
	CallsItselfInstaller bool
	// HostNames are the names that Running and Profile declare. A name is empty if the network assigns it.
	HostNames []string
	// Unwrapped is the wanted system without the links that deploy-rs has put around it, if the host has it.
	Unwrapped string
	// Profile is the system of the profile, and Generation its number.
	Profile    string
	Generation int
	// Default is what the host boots next. It is empty if no boot loader names a system;
	// DefaultUnknown is set if there is a boot loader.
	Default        string
	DefaultUnknown bool
	// LoaderFile is the configuration of the boot loader. LoaderVariable is set if an EFI variable overrides its default:
	// Default, Preferred or OneShot. EarlierLoader is the loader that the firmware starts instead of the profile's.
	LoaderFile, LoaderVariable, EarlierLoader string
	// Units is the judgement of UnitFacts. The step "observe" has them only if the wanted system runs or is the profile, or if an earlier
	// change has left something to judge.
	Units     units.Report
	UnitFacts units.Facts
	// ScriptFailed: the activation script of the running system has failed, at the boot or in the last switch by tf-hosts. It
	// is reported together with Units.
	ScriptFailed bool
	// Pending are the parts of the wanted system that only a boot starts, and that are not
	// those of the booted system.
	Pending []string
	// Complete means that the host's store has all of the wanted system.
	Complete bool
	// FreeBytes and FreeInodes are those of the store, or -1 if they are unknown.
	FreeBytes, FreeInodes int64
	// BootID changes when the host restarts.
	BootID string
	// Machine is the processor, as uname prints it.
	Machine string
	HasNix  bool
	// Unpackers is for transfer.Copy.
	Unpackers []string
	// LacksSystemd is set if the host was not booted with systemd.
	LacksSystemd bool
	// Activations are the records of earlier activations, for package guard.
	Activations []string
	// OpenRecord is set if one of them has ended without a result. Unlike Activations, it is also known without root.
	OpenRecord bool
	// Rest is for ObserveAnd.
	Rest host.Answer

	// For "tf-hosts status" only: when the host switched to the system, when it booted, and when it got a profile that it does
	// not run. Unbooted is like Pending, for the profile. OnTrial is set during a trial boot that has no verdict yet.
	Since, BootedAt, ProfileSince time.Time
	Unbooted                      []string
	OnTrial                       bool
	History                       []tfhosts.HistoryEntry
	// Inhibitors are the lines of InhibitorsFile in the running system.
	Inhibitors []string
}

// RebootFor returns why the host needs a reboot. A system that runs only as a test is newer than the profile, and is not a reason.
func (s State) RebootFor() []string {
	last := tfhosts.LastEntry(s.History, func(e tfhosts.HistoryEntry) bool { return !e.Is(tfhosts.EntryKeys) && !e.Undone() })
	staged := s.ProfileSince.After(s.Since) || last != nil && last.Verdict == tfhosts.RebootPending && last.System == s.Profile
	if staged && s.Profile != s.Running {
		return append([]string{"staged system"}, s.Unbooted...)
	}
	return s.Unbooted
}

// Systems has the shell functions that find the system behind a specialisation or a tree of links.
//
//go:embed systems.sh
var Systems string

// BootDefault has the shell functions that find the boot loader, what it starts next, and what only a boot starts.
//
//go:embed bootdefault.sh
var BootDefault string

// ScriptFunctions are the shell functions that find out whether the activation script has failed.
//
//go:embed script.sh
var ScriptFunctions string

// RecordFunctions are the shell functions that read the records of activations.
//
//go:embed records.sh
var RecordFunctions string

//go:embed observe.sh
var observeScript string

// Observe returns what the host runs. op is the name of the step: "observe" before a deploy, and "status.observe" for a host that is not deployed.
func Observe(ctx context.Context, h *host.Host, op, wanted string) (State, error) {
	return ObserveAnd(ctx, h, op, wanted, "")
}

// ObserveAnd is Observe, and runs another script in the same request, which may take as long as a copy. State.Rest has its output.
func ObserveAnd(ctx context.Context, h *host.Host, op, wanted, script string) (s State, err error) {
	limit := h.Limits.Command
	if script != "" {
		limit = h.Limits.Copy
	}
	err = h.Step(ctx, op, limit, func(ctx context.Context) error {
		s, err = askState(ctx, h, script, wanted, op)
		return err
	})
	s.Units = units.Judge(s.UnitFacts, h.Limits.Watch.Steady)
	return s, err
}

// Verify completes the watch of a change, and returns what the host runs then.
func Verify(ctx context.Context, h *host.Host, wanted string, w *units.Watch) (s State, err error) {
	if w.Facts().Now == 0 { // looks at only the units are cheaper
		if err := Watch(ctx, h, w, units.UntilLogin, ""); err != nil {
			return s, err
		}
	}
	err = h.Step(ctx, "verify", watchLimit(h), func(ctx context.Context) error {
		return w.Run(units.UntilClear, func(q units.Question) (units.Facts, error) {
			s, err = askState(ctx, h, "", append([]string{wanted, "verify"}, q.Args()...)...)
			if err == nil && s.UnitFacts.Now == 0 {
				err = units.ErrAnswer
			}
			return s.UnitFacts, err
		})
	})
	s.Units = w.Report()
	return s, err
}

func askState(ctx context.Context, h *host.Host, then string, args ...string) (State, error) {
	answer, err := h.Ask(ctx, Systems+BootDefault+ScriptFunctions+UnitFunctions+history.Functions+observeScript+"\n"+then, nil, args...)
	if err != nil {
		return State{}, err
	}
	const end = "\nend yes\n"
	_, rest, _ := strings.Cut(string(answer), end)
	s, err := parseState(answer[:len(answer)-len(rest)])
	s.Rest = host.Answer(rest)
	return s, err
}

func parseState(answer host.Answer) (State, error) {
	facts, err := answer.Facts()
	if err != nil {
		return State{}, err
	}
	s := State{FreeBytes: -1, FreeInodes: -1, History: history.OfSystem(string(answer))}
	hasUnits := false
	for _, fact := range facts {
		key := fact.Key
		value := fact.Value
		number, numberErr := strconv.ParseInt(value, 10, 64)
		switch key {
		case "running":
			s.Running = value
		case "specialisation":
			s.Specialisation = value
		case "default_specialisation":
			s.DefaultSpecialisation = value
		case "installer":
			s.CallsItselfInstaller = true
		case "hostname":
			s.HostNames = append(s.HostNames, value)
		case "unwrapped":
			s.Unwrapped = value
		case "booted":
			s.Booted = value
		case "profile":
			s.Profile = value
		case "generation": // system-N-link
			s.Generation, _ = strconv.Atoi(strings.TrimSuffix(strings.TrimPrefix(value, "system-"), "-link"))
		case "default":
			s.DefaultUnknown = value == "unknown"
			if !s.DefaultUnknown {
				s.Default = value
			}
		case "loader_file":
			s.LoaderFile = value
		case "loader_variable":
			s.LoaderVariable = value
		case "earlier_loader":
			s.EarlierLoader = value
		case "units":
			hasUnits = true
		case "script_failed":
			s.ScriptFailed = true
		case "inhibitors":
			s.Inhibitors = append(s.Inhibitors, value)
		case "pending":
			s.Pending = append(s.Pending, value)
		case "complete":
			s.Complete = true
		case "free":
			if numberErr == nil {
				s.FreeBytes = number
			}
		case "inodes":
			if numberErr == nil {
				s.FreeInodes = number
			}
		case "boot_id":
			s.BootID = value
		case "machine":
			s.Machine = value
		case "lacks_systemd":
			s.LacksSystemd = true
		case "nix":
			s.HasNix = true
		case "unpacker":
			s.Unpackers = append(s.Unpackers, value)
		case "activation":
			s.Activations = append(s.Activations, value)
		case "open_record":
			s.OpenRecord = true
		case "since":
			s.Since = timeOf(number)
		case "booted_at":
			s.BootedAt = timeOf(number)
		case "reboot":
			s.Unbooted = append(s.Unbooted, value)
		case "profile_since":
			s.ProfileSince = timeOf(number)
		case "trial":
			s.OnTrial = true
		}
	}
	if err := checkSystems(s.Running, s.Booted, s.Profile, s.Unwrapped); err != nil {
		return State{}, err
	}
	if hasUnits {
		s.UnitFacts, err = ParseUnits(answer)
	}
	return s, err
}

// checkSystems returns an error unless each system that a host has named is a store path or empty.
func checkSystems(systems ...string) error {
	for _, system := range systems {
		if err := nix.CheckStorePaths(system); err != nil && system != "" {
			return fmt.Errorf("the host names an invalid system: %w", err)
		}
	}
	return nil
}

// timeOf converts seconds since 1970. It returns the zero time if the host did not report any, or reported a time that JSON
// cannot encode.
func timeOf(seconds int64) time.Time {
	const year10000 = 253402300800
	if seconds <= 0 || seconds >= year10000 {
		return time.Time{}
	}
	return time.Unix(seconds, 0).UTC()
}

// Difference is a part of the host that does not have the wanted system.
type Difference struct{ Part, Want, Got string }

func (d Difference) String() string {
	if d.Got == "" {
		d.Got = "nothing"
	}
	return fmt.Sprintf("%s: %s instead of %s", d.Part, d.Got, d.Want)
}

// Differences compares what runs, the profile, and the boot default with the wanted system, as
// far as its goal concerns them. They are sorted by name.
func (s State) Differences(want Wanted) []Difference {
	var all []Difference
	compare := func(part, got string) {
		if got != want.Path {
			all = append(all, Difference{part, want.Path, got})
		}
	}
	if want.Goal != Test {
		if s.Default != "" {
			compare("default", s.Default)
		}
		compare("profile", s.Profile)
	}
	if want.Goal != Boot {
		compare("running", s.Running)
	}
	return all
}

// Has reports whether the host has the wanted system already, whether or not its units have failed.
func (s State) Has(want Wanted) bool { return len(s.Differences(want)) == 0 }

// HasFailures reports whether a unit or the activation script has failed. Another activation may repair that.
func (s State) HasFailures() bool { return len(s.Units.Failed()) > 0 || s.ScriptFailed }

// IsUnchecked reports whether the host has a change whose units no deployer has judged.
func (s State) IsUnchecked() bool { return s.UnitFacts.Before != nil }

// FailedAtBoot reports whether the activation script has failed during the host's boot, which goes on nevertheless.
func FailedAtBoot(ctx context.Context, h *host.Host) (failed bool, err error) {
	err = h.Step(ctx, "verify", h.Limits.Command, func(ctx context.Context) error {
		answer, err := h.Ask(ctx, ScriptFunctions+RecordFunctions+"boot_errors || activation_units failed\n", nil)
		failed = answer != ""
		return err
	})
	return failed, err
}
