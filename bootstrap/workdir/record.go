package workdir

import (
	"cmp"
	"encoding/json"
	"fmt"
	"path/filepath"
	"time"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Record is verdict.json: the last verdict of every node.
type Record struct {
	Version int `json:"version"`
	// Run, Verb and ExitCode are those of the last run that could deploy.
	Run      string    `json:"run"`
	Verb     string    `json:"verb"`
	ExitCode int       `json:"exit_code"`
	Started  time.Time `json:"started"`
	Ended    time.Time `json:"ended"`
	// NotBegun are the nodes that the last run did not deploy because an earlier wave or batch failed.
	NotBegun []string `json:"not_begun,omitempty"`
	// Nodes are keyed by name. A node that the last run did not deploy keeps its verdict, with the
	// Run that it came from.
	Nodes map[string]NodeRecord `json:"nodes"`
	// Hosts has the last verdicts of the hosts of circuits, by name.
	Hosts map[string]tfhosts.Verdict `json:"hosts,omitempty"`
}

// NodeRecord is the last verdict of a node, with the run that deployed it.
type NodeRecord struct {
	Run string `json:"run"`
	// Identity is the config identity that the run deployed, and Built its system.
	Identity string `json:"identity,omitempty"`
	Built    string `json:"built,omitempty"`
	// System is the system that a run last found on the host.
	System string `json:"system,omitempty"`
	// Restarted is when a run restarted the host, if no run has reached it since.
	Restarted time.Time `json:"restarted,omitzero"`
	tfhosts.Verdict
}

// RunningSystem returns the system that runs on the host, as far as the verdicts show.
func (n NodeRecord) RunningSystem() string {
	return cmp.Or(n.System, n.NewPath)
}

// Next returns the record that follows n after a new verdict. The caller adds what the run
// deployed.
func (n NodeRecord) Next(run string, v tfhosts.Verdict) NodeRecord {
	next := NodeRecord{Run: run, Verdict: v, System: v.NewPath}
	seen := v.OldPath != "" || v.NewPath != ""
	if !seen {
		next.System, next.Restarted = n.RunningSystem(), n.Restarted
	}
	if v.Seconds["reboot"] > 0 && v.Failed() && v.Status != tfhosts.Degraded { // the host did not come back
		next.Restarted = time.Now()
	}
	return next
}

// NotBack is a part of the error about a host that was restarted and did not come back. It is
// empty for other hosts.
func (n NodeRecord) NotBack() string {
	if n.Restarted.IsZero() {
		return ""
	}
	return "; a deploy restarted the host on " + n.Restarted.Format(time.RFC1123) + ", and nobody has reached it since: check its console"
}

// RecordPath returns the path of verdict.json.
func RecordPath(path string) string { return filepath.Join(path, "verdict.json") }

// ReadRecord reads verdict.json. If the file does not exist, the record is empty.
func ReadRecord(path string) (*Record, error) {
	file := RecordPath(path)
	r := Record{Version: 1}
	if _, err := ReadJSON(file, &r); err != nil {
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("the next apply writes a new file; to continue without it", tfhosts.Shell("mv "+shellescape.Quote(file)+" /tmp")),
			fmt.Errorf("reading the verdicts: %w", err))
	}
	if r.Nodes == nil {
		r.Nodes = map[string]NodeRecord{}
	}
	return &r, nil
}

// Write replaces verdict.json. After an error the old file is still there.
func (r *Record) Write(path string, fault durable.Fault) error {
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return fmt.Errorf("encoding the verdicts: %w", err)
	}
	return durable.Replace(RecordPath(path), append(b, '\n'), 0o600, "verdict", fault)
}
