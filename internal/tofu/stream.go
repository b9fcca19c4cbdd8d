package tofu

import (
	"bytes"
	"errors"

	"github.com/tidwall/gjson"
)

// Summary is what OpenTofu reports about a plan while it makes it. That saves a second command to read the plan.
type Summary struct {
	// Changes is set if there is something to apply.
	Changes bool
	// Nodes are sorted by name, and have no Before and After.
	Nodes []NodeChange
}

// summarize reads the messages of "plan -json". In a refresh-only plan, drift is a change.
func summarize(stream []byte, refreshOnly bool) (Summary, error) {
	var changes, complete bool
	nodes := map[string]NodeChange{}
	for line := range bytes.Lines(stream) {
		switch message := gjson.ParseBytes(line); message.Get("type").Str {
		case "change_summary":
			complete = true
		case "resource_drift":
			changes = changes || refreshOnly
		case "outputs":
			for _, output := range message.Get("outputs").Map() {
				changes = changes || output.Get("action").Str != "noop"
			}
		case "planned_change":
			changes = true
			if c := plannedNode(message.Get("change")); c.Deploys || c.Leaves {
				nodes[c.Name] = c
			}
		}
	}
	if !complete {
		return Summary{}, errors.New("tofu plan ended without a plan")
	}
	return Summary{Changes: changes, Nodes: inOrder(nodes)}, nil
}

// plannedNode returns the zero value if the change is not about a node.
func plannedNode(change gjson.Result) NodeChange {
	r, action := change.Get("resource"), change.Get("action").Str
	if !isNode(r.Get("module").Str, r.Get("resource_type").Str, r.Get("resource_name").Str) {
		return NodeChange{}
	}
	c := NodeChange{Name: r.Get("resource_key").Str, Deploys: action == "create" || action == "replace", Leaves: action == "delete"}
	if reason := change.Get("reason").Str; reason == "tainted" || reason == "requested" {
		c.Reason = reason
	}
	return c
}

// Progress is what an apply has done, by the addresses of instances.
type Progress struct {
	// Done has the last action that was completed: "create", "update" or "delete". A replacement has two.
	Done   map[string]string
	Failed map[string]bool
}

// ReadProgress reads the messages of "apply -json".
func ReadProgress(stream []byte) Progress {
	p := Progress{Done: map[string]string{}, Failed: map[string]bool{}}
	for line := range bytes.Lines(stream) {
		switch message := gjson.ParseBytes(line); message.Get("type").Str {
		case "apply_complete":
			p.Done[message.Get("hook.resource.addr").Str] = message.Get("hook.action").Str
		case "apply_errored":
			p.Failed[message.Get("hook.resource.addr").Str] = true
		case "diagnostic":
			if d := message.Get("diagnostic"); d.Get("severity").Str == "error" && d.Get("address").Exists() {
				p.Failed[d.Get("address").Str] = true
			}
		}
	}
	return p
}
