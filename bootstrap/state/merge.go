package state

import (
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/tidwall/gjson"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// merged is the result of merge. Its lists have the addresses of resource instances.
type merged struct {
	// body is their state with our changes. isTheirs is set if it had all of them already.
	body     []byte
	isTheirs bool

	onlyOurs, onlyTheirs, different []string
	// contested are the different instances that both sides may have changed. body has their entries.
	contested []string
	// twins are instances in body of which each side has one, with the same type and ID. One side has probably renamed it.
	twins []string
}

// merge combines two readable states that were made from base, instance by instance, as Git merges lines. base is nil if it is not
// known; then no instance is removed. Outputs and data sources stay as in theirs, because the next apply computes them again.
func merge(base, ours, theirs []byte) (merged, error) {
	inBase, inOurs, inTheirs := instancesOf(base), instancesOf(ours), instancesOf(theirs)
	all := maps.Clone(inOurs)
	maps.Copy(all, inTheirs)

	m := merged{isTheirs: true}
	for _, address := range tfhosts.SortedNames(all) {
		was, our, their := inBase[address], inOurs[address], inTheirs[address]
		switch {
		case our.equals(their):
			continue
		case their.isAbsent():
			m.onlyOurs = append(m.onlyOurs, address)
		case our.isAbsent():
			m.onlyTheirs = append(m.onlyTheirs, address)
		default:
			m.different = append(m.different, address)
		}
		switch {
		case our.equals(was), our.isAbsent() && !their.equals(was):
			all[address] = their
		case their.equals(was), their.isAbsent():
			all[address] = our
			m.isTheirs = false
		default:
			m.contested = append(m.contested, address)
			m.isTheirs = false
		}
	}
	for _, our := range m.onlyOurs {
		for _, their := range m.onlyTheirs {
			if id := all[our].id(); id != "" && id == all[their].id() {
				m.twins = append(m.twins, our+" and "+their)
			}
		}
	}
	var err error
	m.body, err = withInstances(theirs, all)
	return m, err
}

// describe returns a line for each kind of difference. Each begins with a line break.
func (m merged) describe() string {
	var text strings.Builder
	list := func(title string, addresses []string) {
		if len(addresses) > 0 {
			fmt.Fprintf(&text, "\n  %s: %s", title, tfhosts.Printable(strings.Join(addresses, ", ")))
		}
	}
	list("only on this machine", m.onlyOurs)
	list("only on the backend", m.onlyTheirs)
	list("different", m.different)
	return text.String()
}

// instance is an object of a managed resource in a state. The zero value is an absent one.
type instance struct{ resource, object gjson.Result }

func (i instance) isAbsent() bool { return !i.object.Exists() }

// id returns the type and the ID of the object, or "" if it has none.
func (i instance) id() string {
	if id := i.object.Get("attributes.id").Str; id != "" {
		return i.resource.Get("type").Str + " " + id
	}
	return ""
}

func (i instance) equals(other instance) bool {
	return sameState([]byte(i.object.Raw), []byte(other.object.Raw))
}

// instancesOf returns the instances of a readable state by their addresses.
func instancesOf(state []byte) map[string]instance {
	all := map[string]instance{}
	for _, resource := range gjson.GetBytes(state, `resources.#(mode=="managed")#`).Array() {
		for _, object := range resource.Get("instances").Array() {
			address := addressOf(resource)
			if key := object.Get("index_key"); key.Type == gjson.String {
				address += fmt.Sprintf("[%q]", key.Str)
			} else if key.Exists() {
				address += fmt.Sprintf("[%d]", key.Int())
			}
			if key := object.Get("deposed").Str; key != "" {
				address += " (deposed object " + key + ")"
			}
			all[address] = instance{resource, object}
		}
	}
	return all
}

func addressOf(resource gjson.Result) string {
	return strings.TrimPrefix(resource.Get("module").Str+"."+resource.Get("type").Str+"."+resource.Get("name").Str, ".")
}

// withInstances returns a readable state with other instances of managed resources.
func withInstances(state []byte, instances map[string]instance) ([]byte, error) {
	heads := map[string]string{}
	objects := map[string][]string{}
	for _, address := range tfhosts.SortedNames(instances) {
		if i := instances[address]; !i.isAbsent() {
			name := addressOf(i.resource)
			heads[name] = i.resource.Raw
			objects[name] = append(objects[name], i.object.Raw)
		}
	}
	var resources []string
	var errs []error
	for _, resource := range gjson.GetBytes(state, `resources.#(mode!="managed")#`).Array() {
		resources = append(resources, resource.Raw)
	}
	for _, name := range tfhosts.SortedNames(heads) {
		resource, err := sjson.SetRaw(heads[name], "instances", "["+strings.Join(objects[name], ",")+"]")
		resources = append(resources, resource)
		errs = append(errs, err)
	}
	state, err := sjson.SetRawBytes(state, "resources", []byte("["+strings.Join(resources, ",")+"]"))
	return state, errors.Join(append(errs, err)...)
}
