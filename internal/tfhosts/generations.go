package tfhosts

import (
	"slices"
	"time"
)

// Generation is a system in the profile of a host.
type Generation struct {
	// Number is what "rollback --to" takes, and System the store path.
	Number int    `json:"number"`
	System string `json:"system"`
	// Time is when it was added, by the clock of the host.
	Time time.Time `json:"time"`
}

// Generations is the profile of a host.
type Generations struct {
	// Running is the system that the host runs. Current is the generation that the profile leads to, or 0.
	Running string `json:"running"`
	Current int    `json:"current,omitempty"`
	// List is sorted by number.
	List []Generation `json:"list,omitempty"`
}

// System returns the system of a generation, or "" if there is no such generation.
func (all Generations) System(number int) string {
	for _, g := range all.List {
		if g.Number == number {
			return g.System
		}
	}
	return ""
}

// Earlier returns the newest system up to the current generation that the host does not run, or "".
func (all Generations) Earlier() string {
	for _, g := range slices.Backward(all.List) {
		if g.System != all.Running && (g.Number <= all.Current || all.Current == 0) {
			return g.System
		}
	}
	return ""
}

// Of returns the number of the generation that has the system of an entry, or 0. If a rollback has added that system again, it
// is the one that was added nearest to the time of the entry.
func (all Generations) Of(e HistoryEntry) (number int) {
	var nearest time.Duration
	for _, g := range all.List {
		if distance := g.Time.Sub(e.Time).Abs(); g.System == e.System && (number == 0 || distance < nearest) {
			number, nearest = g.Number, distance
		}
	}
	return number
}
