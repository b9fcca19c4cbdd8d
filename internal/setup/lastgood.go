package setup

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/trust"
)

// lastGood has the settings of each node of nodes_from as they evaluated last. They are not in the cache, because they
// change what a verb does while the flake is broken.
type lastGood struct {
	path    string // "" if nothing is stored
	sets    map[string]map[string]json.RawMessage
	changed bool
}

// readLastGood returns the last good settings of a setup file. A run that overrides inputs of the flake has its own,
// because it may have other addresses. A file that is damaged, or that others can write, counts as empty.
func readLastGood(stateDir, setupPath string, overrides []string) *lastGood {
	g := &lastGood{sets: map[string]map[string]json.RawMessage{}}
	if stateDir == "" {
		return g
	}
	g.path = filepath.Join(stateDir, ".last-good", fmt.Sprintf("%x.json", sha256.Sum256(fmt.Appendf(nil, "%q %q", setupPath, overrides))))
	var sets map[string]map[string]json.RawMessage
	if text, err := os.ReadFile(g.path); err == nil && trust.Check(g.path) == nil && json.Unmarshal(text, &sets) == nil && sets != nil {
		g.sets = sets
	}
	return g
}

func (g *lastGood) get(set, name string) json.RawMessage { return g.sets[set][name] }

func (g *lastGood) put(set string, described map[string]json.RawMessage) {
	for name, description := range described {
		if string(description) == "null" || bytes.Equal(g.get(set, name), description) { // null is a mistyped name
			continue
		}
		if g.sets[set] == nil {
			g.sets[set] = map[string]json.RawMessage{}
		}
		g.sets[set][name], g.changed = description, true
	}
}

func (g *lastGood) save() error {
	if !g.changed || g.path == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(g.path), 0o700); err != nil {
		return err
	}
	return durable.Replace(g.path, marshal(g.sets, "", ""), 0o600, "lastgood", nil)
}
