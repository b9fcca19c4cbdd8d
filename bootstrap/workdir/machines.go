package workdir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Machines is new-machines.json: the machines that this working directory has created and not deployed yet. It is not in the
// state, because it allows to erase disks, and because a forged state must not count as consent.
type Machines struct {
	// Approved are the entries whose machines an unfinished stage may change, and Creates the resources that it creates, by address.
	Approved []string            `json:"approved,omitempty"`
	Creates  map[string]Creation `json:"creates,omitempty"`
	// Destroys are those of Approved whose old machines it destroys.
	Destroys []string `json:"destroys,omitempty"`
	// New is keyed by the name of the entry.
	New map[string]NewMachine `json:"new,omitempty"`
}

// Creation is a resource that a stage was going to create.
type Creation struct {
	Begun time.Time `json:"begun"`
	// Replaces is a hash of the attributes of the old resource. It is empty if there was none, or if it is certainly gone.
	Replaces string `json:"replaces,omitempty"`
}

// NewMachine is a machine that has not answered yet, or not as the installed NixOS of its node.
type NewMachine struct {
	ID string `json:"id"`
	// OwnMachine is zero if no resource of the stage that created the machine has its ID.
	tfhosts.OwnMachine
	// Met: a login has worked.
	Met bool `json:"met,omitempty"`
}

func machinesPath(path string) string { return filepath.Join(path, "new-machines.json") }

// ReadMachines reads new-machines.json. If the file does not exist, the result is empty.
func ReadMachines(path string) (*Machines, error) {
	m := &Machines{Creates: map[string]Creation{}, New: map[string]NewMachine{}}
	if _, err := ReadJSON(machinesPath(path), m); err != nil {
		return nil, fmt.Errorf("reading which machines are new: %w", err)
	}
	return m, nil
}

// Write replaces new-machines.json, or removes it if there is nothing to note.
func (m *Machines) Write(path string, fault durable.Fault) error {
	if len(m.Approved)+len(m.Creates)+len(m.New) == 0 {
		if err := os.Remove(machinesPath(path)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("encoding the new machines: %w", err)
	}
	return durable.Replace(machinesPath(path), append(b, '\n'), 0o600, "machines.note", fault)
}
