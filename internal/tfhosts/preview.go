package tfhosts

import "strings"

// Finding is what a plan has found on the host of a new step. It is empty if the step has nothing to overwrite.
type Finding string

// The findings, as a plan prints them.
const (
	Exists   Finding = "exists on the host"
	AsWanted Finding = "already as wanted"
	Blocked  Finding = "blocked"
	NotRead  Finding = "not read"
	// HostNotRead is for all new steps with one login.
	HostNotRead Finding = "new steps not read"
)

// Preview describes what a new step would overwrite. It is only shown, and never stored.
type Preview struct {
	Finding Finding
	Detail  string
	Changes []PreviewChange
	// Err is set if the apply would refuse the step because of the file Foreign, which somebody else has made.
	Err     error
	Foreign string
}

// Summary returns the finding and the names of the changes, without any value.
func (p Preview) Summary() string {
	if p.Finding == HostNotRead {
		return string(NotRead)
	}
	var names []string
	for _, c := range p.Changes {
		names = append(names, c.Name)
	}
	if len(names) == 0 {
		return string(p.Finding)
	}
	return "overwrites " + strings.Join(names, ", ")
}

// PreviewChange is an attribute that a new step sets. If Instead is not empty, it replaces the values.
type PreviewChange struct {
	Name          string
	Before, After any
	Instead       string
}

// HasText reports whether the values can come from the text of a file.
func (c PreviewChange) HasText() bool {
	return c.Name != "mode" && c.Name != "owner" && c.Name != "group"
}
