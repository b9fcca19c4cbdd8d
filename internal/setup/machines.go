package setup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// machines reads the file that the setting "machines" names. A missing file has no entries.
func (l *loader) machines(ctx context.Context, name string) error {
	if name == "" {
		return nil
	}
	path := filepath.Clean(l.path("$.machines", name))
	if inStore(l.setup.Path) && !filepath.IsAbs(name) && name[0] != '~' {
		if dir := flakeAround(); dir != "" {
			path = filepath.Join(dir, name)
		}
	}
	l.setup.MachinesFile, l.setup.Machines = path, map[string]tfhosts.Machine{}
	if inStore(path) {
		l.found.add("$.machines", "apply cannot write to the Nix store", `write it as a string, such as "machines.json", and run the command in a checkout of your flake`)
		return nil
	}
	if l.options.TrackMachines && len(l.found.list) == 0 {
		if err := l.track(ctx, path); err != nil {
			return err
		}
	}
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

func inStore(path string) bool { return strings.HasPrefix(path, nix.DefaultStore+"/") }

// flakeAround returns the directory of the flake that "nix run" finds from the current directory, or "".
func flakeAround() string {
	dir, err := os.Getwd()
	for ; err == nil && dir != "/"; dir = filepath.Dir(dir) {
		if hasFlake(dir) {
			return dir
		}
	}
	return ""
}

// track creates the file if it is missing, so that Nix can import it, and adds it to Git, because a flake contains only
// tracked files.
func (l *loader) track(ctx context.Context, path string) error {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		if err := WriteMachines(path, nil, nil); err != nil {
			return err
		}
	}
	Track(ctx, path, l.options.Events)
	return nil
}

// Track lets Git track a file, unless it ignores that file. It stages no content, and only warns if it fails.
func Track(ctx context.Context, path string, events tfhosts.Events) {
	git := func(args ...string) *exec.Cmd {
		return exec.CommandContext(ctx, "git", slices.Concat([]string{"-C", filepath.Dir(path), "--literal-pathspecs"}, args, []string{"--", filepath.Base(path)})...)
	}
	if untracked, _ := git("ls-files", "--others", "--exclude-standard").Output(); len(untracked) == 0 { // also without Git or a repository
		return
	}
	if out, err := git("add", "--intent-to-add").CombinedOutput(); err != nil {
		events.Warn("nodes", fmt.Sprintf("cannot add %s to Git, so a flake does not contain it: %s", path, bytes.TrimSpace(out)))
	}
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

// MachineAlias returns the HostKeyAlias of the node on the machine with this ID.
func MachineAlias(id string) string {
	if aliasForm.MatchString(id) {
		return id
	}
	return fmt.Sprintf("id-%.12x", sha256.Sum256([]byte(id)))
}

// machineOptions returns the OpenSSH options for a machine. They are a trigger, so the alias deploys a node again if
// its machine is replaced by one with the same address and host key.
func machineOptions(m tfhosts.Machine) []string {
	if m.ID == "" {
		return nil
	}
	alias := MachineAlias(m.ID)
	if m.Port == 0 {
		return []string{"HostKeyAlias=" + alias}
	}
	return []string{"Port=" + strconv.Itoa(m.Port), "HostKeyAlias=" + alias}
}
