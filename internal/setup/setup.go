// Package setup reads tf-hosts.json, environment variables and flags, and checks them. It reports
// all problems at once. It also lists the variables that the program reads, and encodes the
// OpenTofu variable "nodes".
//
// It does not read the private keys of nodes, so a missing key is a problem only for verbs that
// connect to the node.
package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// DefaultPath is the setup file if neither --setup nor TF_HOSTS_SETUP is set.
const DefaultPath = "tf-hosts.json"

// Options are the options of Load.
type Options struct {
	// Path is the setup file. If it is empty, Find chooses it.
	Path string
	// Text is the content of the file, if it is not written yet.
	Text []byte
	Env  Environment
	// ReadOnce keeps the setup file and the files with secrets, by their paths, so that a second Load gets the same. They may be pipes.
	// It may be nil.
	ReadOnce map[string][]byte
	// CheckOptions returns an error for invalid or unsupported OpenSSH options. If it is nil, they are
	// not checked.
	CheckOptions func(options []string) error
	// WithoutSecrets does not read the backend's password and PEM files. It is for verbs that do
	// not connect to the backend.
	WithoutSecrets bool
	// WithoutInvalidHostKeys ignores values of host_key that are not host keys. It is for the verb
	// that prints the right ones.
	WithoutInvalidHostKeys bool
	// WithoutEvaluation does not run Nix. nodes_from then has the nodes that evaluated last, as if it were broken.
	WithoutEvaluation bool
	// TrackMachines creates the file of the setting "machines", and adds it to Git.
	TrackMachines bool
	// MayBeEmpty accepts a setup without nodes and circuits. It is for verbs that can remove what the state still has.
	MayBeEmpty bool

	// Nix returns the client that evaluates nodes_from, given the nix_options of the file. If it is nil, the setup has
	// only the nodes of the file.
	Nix  func(options []string) *nix.Client
	Need Need
	// Here describes this machine, so that a local node can be recognised.
	Here string
	// IsHere reports whether the pinned key or the address of a node belongs to this machine. If it is nil, none does.
	IsHere func(context.Context, tfhosts.Node) bool
	// StateDir keeps the last good settings of nodes_from. It may be empty.
	StateDir string
	// Events gets warnings about nodes_from.
	Events tfhosts.Events
}

// Load reads and checks a setup. Errors have the exit code 64. If the file can be read, the error
// is a *ProblemsError.
func Load(ctx context.Context, o Options) (*tfhosts.Setup, error) {
	path, data, err := read(ctx, o)
	if err != nil {
		return nil, err
	}
	checker, err := newChecker()
	if err != nil {
		return nil, err
	}
	l := loader{
		options: o,
		env:     o.Env,
		checker: checker,
		setup:   &tfhosts.Setup{Path: path, Dir: filepath.Dir(path)},
	}
	if err := l.load(ctx, data); err != nil {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if err := l.found.err(path); err != nil {
		return nil, err
	}
	return l.setup, nil
}

// read finds and reads the setup file.
func read(ctx context.Context, o Options) (path string, data []byte, err error) {
	name := o.Path
	if name == "" {
		if name, err = Find(o.Env); err != nil {
			return "", nil, err
		}
	}
	var hint tfhosts.Hint
	if o.Path == "" && o.Env.Value("TF_HOSTS_SETUP") == "" {
		hint = tfhosts.Advise("go to the directory of your setup file, or set its path", tfhosts.Cmd("--setup", "FILE"))
		if HasSystems(".") {
			hint = tfhosts.Advise("create it from your flake", tfhosts.Cmd("init"))
		}
	}
	path, err = filepath.Abs(name)
	if err != nil {
		return "", nil, tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("finding setup %q: %w", name, err))
	}
	if o.Text != nil {
		return path, o.Text, nil
	}
	data, err = o.readOnce(ctx, path)
	switch {
	case ctx.Err() != nil:
		return "", nil, context.Cause(ctx)
	case err != nil:
		if !errors.Is(err, fs.ErrNotExist) {
			hint = nil
		}
		return "", nil, tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("reading setup %q: %w", name, tfhosts.WithoutPath(err)))
	}
	return path, data, nil
}

// readOnce reads a file that may be a pipe, which can be read only once.
func (o Options) readOnce(ctx context.Context, path string) ([]byte, error) {
	if data, ok := o.ReadOnce[path]; ok {
		return data, nil
	}
	data, err := ReadInput(ctx, path)
	if err == nil && o.ReadOnce != nil {
		o.ReadOnce[path] = data
	}
	return data, err
}

// ReadInput reads a file that the user names, or a pipe, as in --setup <(COMMAND). When ctx ends, it stops waiting for
// that command.
func ReadInput(ctx context.Context, path string) ([]byte, error) {
	if info, err := os.Stat(path); err != nil || info.Mode()&fs.ModeNamedPipe == 0 {
		return os.ReadFile(path)
	}
	pipe, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // otherwise, this waits until a program opens the other end
	if err != nil {
		return nil, err
	}
	if err := syscall.SetNonblock(int(pipe.Fd()), false); err != nil {
		return nil, errors.Join(err, pipe.Close())
	}
	var data []byte
	done := make(chan error, 1)
	go func() {
		var err error
		data, err = io.ReadAll(pipe)
		done <- errors.Join(err, pipe.Close())
	}()
	select {
	case err := <-done:
		if err == nil && len(data) == 0 {
			err = errors.New("no program has written to this pipe")
		}
		return data, err
	case <-ctx.Done(): // nothing can interrupt the read, but the program ends soon
		return nil, ctx.Err()
	}
}

// hasFlake reports whether a directory is the top of a project. A default.nix does not show that: the directory of a host often has one.
func hasFlake(dir string) bool {
	return exists(filepath.Join(dir, FlakeFile)) || exists(filepath.Join(dir, HiveFile))
}

// HasSystems reports whether "tf-hosts init" can create a setup file in a directory, or explain what is missing there.
func HasSystems(dir string) bool {
	return hasFlake(dir) || slices.ContainsFunc(nix.SystemsFiles(), func(name string) bool { return exists(filepath.Join(dir, name)) })
}

// document is the content of the setup file. Values with the wrong type are zero; the schema has
// already reported them.
type document struct {
	NodesFrom          stringList           `json:"nodes_from"`
	Nodes              map[string]nodeEntry `json:"nodes"`
	Machines           string               `json:"machines"`
	SSH                sshEntry             `json:"ssh"`
	State              string               `json:"state"`
	HTTPBackend        backendEntry         `json:"http_backend"`
	SelfBackend        *selfEntry           `json:"self_backend"`
	Bootstrap          *bool                `json:"bootstrap"`
	PublishedNamesExpr string               `json:"published_names_expr"`
	DeployRunner       []string             `json:"deploy_runner"`
	Bash               *string              `json:"bash"`
	RootModule         string               `json:"root_module"`
	Circuits           []string             `json:"circuits"`
	Runner             runnerEntry          `json:"runner"`
}

type nodeEntry struct {
	sshEntry
	Enable         *bool                  `json:"enable"`
	Optional       bool                   `json:"optional"`
	Local          *bool                  `json:"local"`
	NixosConf      string                 `json:"nixos_conf"`
	ConfigIdentity string                 `json:"config_identity"`
	Group          string                 `json:"group"`
	Tags           []string               `json:"tags"`
	Keys           map[string]tfhosts.Key `json:"keys"`
	Runner         runnerEntry            `json:"runner"`
	Install        *tfhosts.Install       `json:"install"`
}

func (e nodeEntry) disabled() bool { return e.Enable != nil && !*e.Enable }

type runnerEntry struct {
	tfhosts.NodeSettings
	Parallelism int        `json:"parallelism"`
	NixOptions  []string   `json:"nix_options"`
	Waves       [][]string `json:"waves"`

	RedeployDrifted bool `json:"redeploy_drifted"`
}

type loader struct {
	options Options
	env     Environment
	checker *checker
	found   problems
	setup   *tfhosts.Setup
}

func (l *loader) load(ctx context.Context, data []byte) error {
	value, ok := parse("$", data, &l.found)
	if !ok {
		return nil
	}
	if err := l.checker.check("", "$", value, &l.found); err != nil {
		return err
	}
	var doc document
	if err := decode(data, &doc); err != nil {
		return fmt.Errorf("decoding setup %q: %w", l.setup.Path, err)
	}
	l.found.noNUL("$", value)
	l.setup.IsEmpty = len(doc.Nodes)+len(doc.NodesFrom)+len(doc.Circuits) == 0 && doc.RootModule == ""
	if object, ok := value.(map[string]any); ok && l.setup.IsEmpty && !l.options.MayBeEmpty {
		if nodes, given := object["nodes"]; !given {
			l.found.add("$.nodes", "missing", "")
		} else if empty, ok := nodes.(map[string]any); ok && len(empty) == 0 {
			l.found.add("$.nodes", "must have at least 1 entry", "")
		}
	}
	l.variables()
	l.setup.Runner = tfhosts.RunnerSettings{
		NodeSettings: l.nodeSettings("$.runner", doc.Runner),
		Parallelism:  doc.Runner.Parallelism,
		NixOptions:   doc.Runner.NixOptions,
		Waves:        doc.Runner.Waves,

		RedeployDrifted: doc.Runner.RedeployDrifted,
	}
	if err := nix.CheckOptions(doc.Runner.NixOptions); err != nil {
		l.found.addf("$.runner.nix_options", "%v", err)
	}
	if err := l.machines(ctx, doc.Machines); err != nil {
		return err
	}
	fromFlake, err := l.readFlake(ctx, doc)
	if err != nil {
		return err
	}
	if err := l.nodes(ctx, doc, fromFlake); err != nil {
		return err
	}
	l.backend(ctx, doc.HTTPBackend)
	l.selfBackend(doc.SelfBackend)
	l.otherSettings(doc)
	l.useLocalState(value)
	l.useStore(doc.State, value)
	return nil
}

// embedded parses JSON in a variable, and checks it with the part of the schema at fragment.
func (l *loader) embedded(where, fragment, text string, v any) error {
	value, ok := parse(where, []byte(text), &l.found)
	if !ok {
		return nil
	}
	if err := l.checker.check(fragment, where, value, &l.found); err != nil {
		return err
	}
	l.found.noNUL(where, value)
	if err := decode([]byte(text), v); err != nil {
		return fmt.Errorf("decoding %s: %w", where, err)
	}
	return nil
}

// decode parses JSON that was checked before. It ignores values with the wrong type.
func decode(data []byte, v any) error {
	err := json.Unmarshal(data, v)
	if errors.As(err, new(*json.UnmarshalTypeError)) {
		return nil
	}
	return err
}

// noNUL reports NUL bytes, which arguments, variables and paths cannot contain.
func (p *problems) noNUL(path string, value any) {
	switch v := value.(type) {
	case string:
		if strings.ContainsRune(v, 0) {
			p.add(path, "must not contain a NUL byte", "")
		}
	case []any:
		for i, item := range v {
			p.noNUL(element(path, i), item)
		}
	case map[string]any:
		for key, item := range v {
			p.noNUL(member(path, key), item)
		}
	}
}

// variables checks the variables that can only be 1.
func (l *loader) variables() {
	for _, v := range Variables() {
		if !v.Bool {
			continue
		}
		if _, err := l.env.Bool(v.Name); err != nil {
			l.found.add(l.env.source(v.Name), fmt.Sprintf("must be 1 or empty, not %q", l.env.Value(v.Name)), "")
		}
	}
}

func (l *loader) otherSettings(doc document) {
	s := l.setup
	s.Bootstrap = doc.SelfBackend != nil
	if doc.Bootstrap != nil {
		s.Bootstrap = *doc.Bootstrap
	}
	s.PublishedNamesExpr = doc.PublishedNamesExpr
	s.DeployRunner = doc.DeployRunner
	if len(doc.DeployRunner) > 0 && doc.DeployRunner[0] == "" {
		l.found.add("$.deploy_runner[0]", "must not be empty", "")
	}
	s.Bash = "/bin/sh"
	if doc.Bash != nil {
		s.Bash = *doc.Bash
		if !strings.HasPrefix(s.Bash, "/") {
			l.found.addf("$.bash", "must be an absolute path, not %q", s.Bash)
		}
	}
	l.circuits(doc)
}

// circuits sets the circuits and the root module. Without root_module, that is the only directory among the circuits.
func (l *loader) circuits(doc document) {
	s := l.setup
	var dirs []string
	for i, path := range doc.Circuits {
		path = filepath.Clean(l.path(element("$.circuits", i), path))
		if info, err := os.Stat(path); err == nil && info.IsDir() && !slices.Contains(dirs, path) {
			dirs = append(dirs, path)
		}
		s.Circuits = append(s.Circuits, path)
	}
	switch {
	case doc.RootModule != "":
		s.RootModule = filepath.Clean(l.path("$.root_module", doc.RootModule))
		if info, err := os.Stat(s.RootModule); err == nil && !info.IsDir() { // only some verbs need it to exist
			l.found.addf("$.root_module", "%q is not a directory", s.RootModule)
		}
		s.Circuits = append(s.Circuits, s.RootModule)
	case len(dirs) == 1:
		s.RootModule = dirs[0]
	}
}

// path returns the absolute form of a path in the setup file. Relative paths start at the
// directory of that file.
func (l *loader) path(where, name string) string {
	switch {
	case name == "" || filepath.IsAbs(name):
		return name
	case name == "~" || strings.HasPrefix(name, "~/"):
		home := l.env.getenv("HOME")
		if !filepath.IsAbs(home) {
			l.found.addf(where, "cannot expand %q: HOME is not set", name)
			return name
		}
		return filepath.Join(home, name[1:])
	case strings.HasPrefix(name, "~"):
		l.found.addf(where, "cannot expand %q: write an absolute path", name)
		return name
	}
	return filepath.Join(l.setup.Dir, name)
}
