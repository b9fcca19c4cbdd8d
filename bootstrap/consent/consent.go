// Package consent has the changes that need the consent of the user, and what covers them: --allow, or the answer to a question. It does no I/O.
package consent

import (
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Kind is a kind of change that needs the consent of the user. It is a value of --allow.
type Kind string

// The kinds of consent. None covers another.
const (
	Destroy         Kind = "destroy"                    // destroy or replace a resource of the user that is not a machine
	DestroyMachine  Kind = "destroy-machine"            // destroy or replace a machine
	ChangeMachine   Kind = "change-machine"             // copy a new machine or a new value from the output to the file
	StaleCheckout   Kind = "stale-checkout"             // change a host whose last deploy the checkout does not contain
	Resume          Kind = "resume"                     // deploy although a rollback has paused the deploys
	Rename          Kind = tfhosts.AllowRename          // deploy a system with another host name
	ReplaceUnknown  Kind = "replace-unknown"            // replace a system that somebody else has made, although replace_unknown is false
	UnreadKey       Kind = tfhosts.AllowUnreadKey       // leave a key as the host has it, because its source cannot be read
	Unhealthy       Kind = tfhosts.AllowUnhealthy       // deploy although a health check fails before the deploy
	UnguardedReboot Kind = tfhosts.AllowUnguardedReboot // reboot a host that cannot boot a system on trial
	NewState        Kind = "new-state"                  // start a new state if the bucket or the database has none
	Empty           Kind = "empty"                      // let DEPLOYMENT turn off all nodes
)

// Kinds returns the kinds of consent.
func Kinds() []string {
	return []string{
		string(Destroy), string(DestroyMachine), string(ChangeMachine), string(StaleCheckout), string(Resume), string(Rename), string(ReplaceUnknown),
		string(UnreadKey), string(Unhealthy), string(UnguardedReboot), string(NewState), string(Empty),
	}
}

// Need is a change that needs consent.
type Need struct {
	Kind Kind
	// Host is "" for Destroy.
	Host string
	// Why is a sentence without a full stop. It may have text from a host.
	Why string
	// Alone is set if only the host vouches for the reason. A host must not be able to stop the others, so without consent only its
	// own deploy fails.
	Alone bool
	// Objects are the addresses and IDs of the resources that are destroyed, or the run of a rollback. Why has only the first few, and no IDs.
	Objects []string
}

// isWithin reports whether a need asks for nothing that another one has not shown.
func (n Need) isWithin(shown Need) bool {
	if n.Kind != shown.Kind || n.Host != shown.Host {
		return false
	}
	if len(n.Objects) == 0 {
		return n.Why == shown.Why
	}
	return !slices.ContainsFunc(n.Objects, func(object string) bool { return !slices.Contains(shown.Objects, object) })
}

// Agreed are the needs to which the user has answered "yes". Unlike --allow, an answer covers only what was shown: not another resource,
// another commit or another name.
type Agreed []Need

// Missing returns the needs that no answer covers.
func (a Agreed) Missing(needs []Need) []Need {
	return slices.DeleteFunc(slices.Clone(needs), func(n Need) bool { return slices.ContainsFunc(a, n.isWithin) })
}

// Concerns reports whether an answer was about what a host runs. That can change while the question waits.
func (a Agreed) Concerns(host string) bool {
	return slices.ContainsFunc(a, func(n Need) bool {
		return n.Host == host && slices.Contains([]Kind{StaleCheckout, Rename, ReplaceUnknown}, n.Kind)
	})
}

// Allowed is the value of --allow: KIND for all hosts, or KIND:HOST. The zero value allows nothing.
type Allowed []string

// ParseAllowed parses comma-separated values of --allow. Its error has the exit code 64.
func ParseAllowed(text string) (a Allowed, err error) {
	for _, word := range tfhosts.Selectors([]string{text}) {
		kind, host, hasHost := strings.Cut(word, ":")
		switch {
		case word == "":
			continue
		case !slices.Contains(Kinds(), kind):
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.SuggestOrList(kind, "kind", Kinds()), fmt.Errorf("--allow: unknown kind %q", kind))
		case hasHost && slices.Contains([]Kind{Destroy, NewState, Empty}, Kind(kind)):
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, "write only "+kind, fmt.Errorf("--allow: %s is not about a host", kind))
		case hasHost && host == "":
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, "to allow it on all hosts, write only "+kind, fmt.Errorf("--allow: %q names no host", word))
		}
		a = append(a, word)
	}
	return a, nil
}

// Has reports whether a kind is allowed on a host.
func (a Allowed) Has(kind Kind, host string) bool {
	return slices.Contains(a, string(kind)) || slices.Contains(a, string(kind)+":"+host)
}

// With returns the value that also allows some needs.
func (a Allowed) With(needs []Need) Allowed {
	for _, n := range needs {
		if !a.Has(n.Kind, n.Host) {
			a = append(slices.Clip(a), strings.TrimSuffix(string(n.Kind)+":"+n.Host, ":"))
		}
	}
	return a
}

// Missing returns the needs that are not allowed.
func (a Allowed) Missing(needs []Need) []Need {
	return slices.DeleteFunc(slices.Clone(needs), func(n Need) bool { return a.Has(n.Kind, n.Host) })
}

// AddTo turns on the settings of a node that stand for what is allowed on its host.
func (a Allowed) AddTo(s *tfhosts.NodeSettings, host string) {
	for _, kind := range []Kind{Rename, UnguardedReboot, UnreadKey, Unhealthy} {
		if a.Has(kind, host) {
			*s = s.Allowing(string(kind))
		}
	}
	if a.Has(ReplaceUnknown, host) {
		s.ReplaceUnknown = new(true)
	}
}

func (a Allowed) String() string { return strings.Join(a, ",") }
