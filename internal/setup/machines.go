package setup

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// machines reads the file that the setting "machines" names. A missing file has no entries.
func (l *loader) machines(name string) error {
	if name == "" {
		return nil
	}
	path := filepath.Clean(l.path("$.machines", name))
	l.setup.MachinesFile, l.setup.Machines = path, map[string]tfhosts.Machine{}
	data, err := os.ReadFile(path)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			l.found.addf("$.machines", "reading %q: %v", path, tfhosts.WithoutPath(err))
		}
		return nil
	}
	root := filepath.Base(path)
	value, ok := parse(root, data, &l.found)
	entries, isObject := value.(map[string]any)
	if ok && !isObject {
		l.found.add(root, "must be an object with the names of nodes as its keys", "")
	}
	for name, entry := range entries {
		if l.setup.Machines[name], err = l.checker.machine(member(root, name), entry, &l.found); err != nil {
			return err
		}
	}
	return nil
}

// ParseMachine checks an entry of the output "machines" like one of the file, so that Load accepts it later.
func ParseMachine(name string, raw []byte) (tfhosts.Machine, error) {
	c, err := newChecker()
	if err != nil {
		return tfhosts.Machine{}, err
	}
	var m tfhosts.Machine
	var found problems
	at := member("output.machines", name)
	if value, ok := parse(at, raw, &found); ok {
		if m, err = c.machine(at, value, &found); err != nil {
			return tfhosts.Machine{}, err
		}
	}
	var errs []error
	for _, p := range found.sorted() {
		errs = append(errs, errors.New(p.String()))
	}
	return m, errors.Join(errs...)
}

// machine checks an entry, and returns it in a form that is the same for equal entries. OpenTofu writes null or "" for
// what is not set, and converts between numbers and strings.
func (c *checker) machine(at string, value any, found *problems) (m tfhosts.Machine, err error) {
	if entry, ok := value.(map[string]any); ok {
		maps.DeleteFunc(entry, func(_ string, v any) bool { return v == nil || v == "" })
		if id, ok := entry["id"].(json.Number); ok {
			entry["id"] = id.String()
		}
		if text, ok := entry["port"].(string); ok && isPort(text) {
			entry["port"], _ = strconv.Atoi(text)
		}
	}
	if err := c.check("/$defs/machine", at, value, found); err != nil {
		return m, err
	}
	if err := decode(marshal(value, "", ""), &m); err != nil {
		return m, fmt.Errorf("decoding %s: %w", at, err)
	}
	if text := cmp.Or(wordProblem(m.Host), hostProblem(m.Host)); text != "" {
		found.add(at+".host", strings.Replace(text, `"Port" in ssh_opts`, "port", 1), "")
	}
	if text, hint := hostKeyProblem(m.HostKey); text != "" {
		found.add(at+".host_key", text, hint)
	} else if m.HostKey != "" {
		m.HostKey = strings.Join(strings.Fields(m.HostKey)[:2], " ")
	}
	return m, nil
}

// WriteMachines replaces the file of the setting "machines".
func WriteMachines(path string, machines map[string]tfhosts.Machine, fault durable.Fault) error {
	if machines == nil {
		machines = map[string]tfhosts.Machine{}
	}
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	return durable.Replace(path, append(marshal(machines, "", "  "), '\n'), 0o644, "machines", fault)
}

var aliasForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// machineOptions returns the OpenSSH options for a machine. They are a trigger, so the alias deploys a node again if
// its machine is replaced by one with the same address and host key.
func machineOptions(m tfhosts.Machine) []string {
	if m.ID == "" {
		return nil
	}
	alias := m.ID
	if !aliasForm.MatchString(alias) {
		alias = fmt.Sprintf("id-%.12x", sha256.Sum256([]byte(alias)))
	}
	if m.Port == 0 {
		return []string{"HostKeyAlias=" + alias}
	}
	return []string{"Port=" + strconv.Itoa(m.Port), "HostKeyAlias=" + alias}
}
