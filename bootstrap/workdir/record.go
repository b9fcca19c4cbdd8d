package workdir

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Record is verdict.json: the last verdict of every node. It is a report for people and scripts, and no run decides anything from it.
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
	tfhosts.Verdict
}

// RecordPath returns the path of verdict.json.
func RecordPath(path string) string { return filepath.Join(path, "verdict.json") }

// ReadRecord reads verdict.json. If the file does not exist, the record is empty.
func ReadRecord(path string) (*Record, error) {
	file := RecordPath(path)
	r := Record{Version: Format}
	if _, err := ReadJSON(file, &r); err != nil {
		return nil, fmt.Errorf("reading the verdicts: %w", err)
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

// UpdateRecord lets change add the verdicts of a run to verdict.json. A damaged file is renamed, with a warning.
func UpdateRecord(path string, events tfhosts.Events, fault durable.Fault, change func(*Record)) error {
	record, err := ReadRecord(path)
	if errors.Is(err, ErrNewerFormat) {
		return err
	}
	if err != nil {
		events.Warn("verdict", "cannot read verdict.json; renaming it to verdict.json.broken and starting a new one: "+err.Error())
		if err := os.Rename(RecordPath(path), RecordPath(path)+".broken"); err != nil {
			return fmt.Errorf("renaming the damaged verdict.json: %w", err)
		}
		record = &Record{Version: Format, Nodes: map[string]NodeRecord{}}
	}
	record.Ended = time.Now()
	record.NotBegun = nil
	change(record)
	return record.Write(path, fault)
}
