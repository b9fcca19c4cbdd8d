package provider

import (
	"encoding/json"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// stateFile is the part of a state with its steps.
type stateFile struct {
	Resources []struct {
		Mode, Type, Name, Provider, Module string
		Instances                          []struct {
			IndexKey   any            `json:"index_key"`
			Attributes map[string]any `json:"attributes"`
			Private    []byte         `json:"private"`
			Deposed    string         `json:"deposed"`
		}
	}
}

// storedStep is a step of a state.
type storedStep struct {
	address string
	login   login
	step    *steps.Step
}

// readState parses a state.
func readState(state []byte) (file stateFile, _ error) {
	if len(state) > 0 {
		if err := json.Unmarshal(state, &file); err != nil {
			return file, fmt.Errorf("reading the steps of a state: %w", err)
		}
	}
	return file, nil
}

// data returns what the data sources of a state had read, by dataKey. The facts of hosts are stored elsewhere.
func (f stateFile) data() map[string]steps.Values {
	all := make(map[string]steps.Values)
	for _, r := range f.Resources {
		for _, kind := range steps.DataTypes() {
			if r.Mode != "data" || r.Type != steps.ResourcePrefix+kind.Name || !strings.Contains(r.Provider, Source) || kind.Name == "host" {
				continue
			}
			for _, i := range r.Instances {
				l := jsonLogin(i.Attributes[attrSSH])
				values := jsonValues(i.Attributes, kind)
				all[dataKey(l, kind, values)] = values
			}
		}
	}
	return all
}

// steps returns the steps of a state, in its order.
func (f stateFile) steps() []storedStep {
	var all []storedStep
	for _, r := range f.Resources {
		name, ok := strings.CutPrefix(r.Type, steps.ResourcePrefix)
		if r.Mode != "managed" || !ok || !strings.Contains(r.Provider, Source) {
			continue
		}
		kind, err := steps.Lookup(name)
		if err != nil || kind.OnlyNew {
			continue // a type of a newer version, or a handler
		}
		address := r.Type + "." + r.Name
		if r.Module != "" {
			address = r.Module + "." + address
		}
		for _, i := range r.Instances {
			if i.Attributes == nil { // OpenTofu reports it
				continue
			}
			kind.NormalizeStored(i.Attributes)
			l := jsonLogin(i.Attributes[attrSSH])
			args := jsonValues(i.Attributes, kind)
			if !l.values.Has("host") || i.Attributes[attrSkipped] == true {
				continue
			}
			one := storedStep{address: address + keySuffix(i.IndexKey), login: l, step: kind.New(args)}
			one.step.Key = readPrivate(i.Private).receipt
			if i.Deposed != "" {
				one.address += " (deposed)"
			}
			all = append(all, one)
		}
	}
	return all
}

// StoredInstance is a step, a handler or a data source in a state, or a node.
type StoredInstance struct {
	// Address is the address for OpenTofu, and Key the key of the instance, or "".
	Address, Key string
	// Host is the address of the host as in an id, and Jumps are its jump hosts.
	Host, Jumps    string
	IsData, IsNode bool
}

// Endpoint identifies the host. Networks behind different jump hosts can use the same addresses.
func (i StoredInstance) Endpoint() string {
	if i.Jumps == "" {
		return i.Host
	}
	return i.Host + " behind " + i.Jumps
}

// StoredInstances returns the instances of this provider in a state that have a host.
func StoredInstances(state []byte) (all []StoredInstance, _ error) {
	file, err := readState(state)
	for _, r := range file.Resources {
		address := r.Type + "." + r.Name
		if r.Mode == "data" {
			address = "data." + address
		}
		if r.Module != "" {
			address = "module." + strings.TrimPrefix(r.Module, "module.") + "." + address // never a flag
		}
		for _, i := range r.Instances {
			l := jsonLogin(i.Attributes[attrSSH])
			if key, _ := i.IndexKey.(string); strings.HasPrefix(r.Type, steps.ResourcePrefix) && strings.Contains(r.Provider, Source) && l.values.Has("host") {
				all = append(all, StoredInstance{
					Address: address + keySuffix(i.IndexKey), Key: key, Host: l.address(), Jumps: strings.Join(l.values.List("jump_hosts"), ","), IsData: r.Mode == "data",
				})
			}
		}
	}
	return all, err
}

// keySuffix returns the end of the address of an instance.
func keySuffix(key any) string {
	switch key := key.(type) {
	case string:
		return "[" + strings.NewReplacer("${", "$${", "%{", "%%{").Replace(strconv.Quote(key)) + "]"
	case float64:
		return fmt.Sprintf("[%g]", key)
	}
	return ""
}

// stored is what the states of the run have; "tf-hosts all" has one for each group. It is safe for concurrent use.
type stored struct {
	wantFacts atomic.Bool // the configuration has data sources with facts of hosts

	mu      sync.Mutex
	steps   map[string][]storedStep // by login
	ahead   map[string]login        // by login: hosts to connect to before a refresh
	data    map[string]steps.Values // by dataKey: what data sources have read
	fetches map[string]*fetch       // by login: steps are read together, once in each walk
}

// fetch is one round trip for several steps.
type fetch struct {
	once  sync.Once
	steps []storedStep
	facts []*steps.Step
	// refused are the steps that the configuration did not allow to read. They are set when done is.
	refused []storedStep
	done    atomic.Bool
}

// PrepareRefresh prepares for a refresh of the steps in a state: the first read of a walk then reads all steps of its
// host in one round trip. OpenTofu itself reads one step after the other, because they depend on each other.
// If OpenTofu will refresh all of them, connections to their hosts are opened as soon as the configuration
// has named the logins.
func (h *Runtime) PrepareRefresh(state []byte, all bool) error { return h.stored.expect(state, all) }

func (s *stored) expect(state []byte, all bool) error {
	file, err := readState(state)
	if err != nil {
		return err
	}
	expected := make(map[string][]storedStep)
	for _, one := range file.steps() {
		expected[one.login.key()] = append(expected[one.login.key()], one)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(s.steps, expected)
	maps.Copy(s.data, file.data())
	for key, steps := range expected {
		if all {
			s.ahead[key] = steps[0].login
		}
	}
	return nil
}

// with returns the steps with a login.
func (s *stored) with(login string) []storedStep {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.steps[login]
}

// takeAhead returns the stored login with this key, once, if its host should be connected to before the refresh.
func (s *stored) takeAhead(key string) (l login, ahead bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l, ahead = s.ahead[key]
	delete(s.ahead, key)
	return l, ahead
}

// fetch returns the round trip for the steps with a stored login. used is the login that reads them.
func (s *stored) fetch(login, used string) *fetch {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.fetches[login+used]
	if f == nil {
		f = &fetch{steps: s.steps[login]}
		if s.wantFacts.Load() {
			f.facts = []*steps.Step{steps.HostFacts().New(steps.Values{})}
		}
		s.fetches[login+used] = f
	}
	return f
}

// fetchRefused prepares another round trip for the steps that were refused.
func (s *stored) fetchRefused() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for login, f := range s.fetches {
		if f.done.Load() && len(f.refused) > 0 {
			s.fetches[login] = &fetch{steps: f.refused}
		}
	}
}

func (s *stored) beginWalk() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.fetches)
}

// jsonValues returns the attributes of an instance in the JSON of a state, in the form of object.values.
func jsonValues(from any, t *steps.Type) steps.Values {
	attributes, _ := from.(map[string]any)
	values := steps.Values{}
	for _, a := range t.Attributes {
		if v, ok := a.Type.Convert(attributes[a.Name]); ok {
			values[a.Name] = v
		}
	}
	return values
}

// jsonLogin returns an ssh block in JSON as a login.
func jsonLogin(ssh any) login { return login{values: jsonValues(ssh, sshBlock())} }
