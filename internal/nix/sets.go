package nix

import (
	"context"
	_ "embed" // for setsExpr and sourcesExpr
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

//go:embed sets.nix
var setsExpr string

//go:embed sources.nix
var sourcesExpr string

// setKind is a way to define several systems.
type setKind struct {
	// attribute has the systems, and is in output. Both are empty for a file.
	attribute, output string
	// reader is its function in sets.nix.
	reader string
	// raw means that it is a hive that colmena has not evaluated.
	raw bool
}

var (
	setKinds = []setKind{
		{"nixosConfigurations", "nixosConfigurations", "nixos", false},
		{"colmenaHive.nodes", "colmenaHive", "colmena", false},
		{"colmena", "colmena", "colmena", true},
		{"deploy.nodes", "deploy", "deploy-rs", false},
	}
	hiveFile    = setKind{reader: "colmena", raw: true}
	systemsFile = setKind{reader: "nixos"}
)

// flakeAttr is a member of a set of systems, such as ".#nixosConfigurations.web" or "hive.nix#web".
type flakeAttr struct {
	// Either flake or file is set.
	flake, file string
	setKind
	name []string // "web"; nil is the whole set
}

func parseFlakeAttr(conf string) (flakeAttr, error) {
	source, attr, _ := strings.Cut(conf, "#")
	if isNixFile(source) && attr != "" {
		if node, isHive := strings.CutPrefix(attr, inHive); isHive && isSystemsFile(source) {
			return flakeAttr{file: source, setKind: hiveFile, name: attrPath(node)}, nil
		}
		if isSystemsFile(source) || strings.HasPrefix(attr, "nixosConfigurations.") {
			return flakeAttr{file: source, setKind: systemsFile, name: attrPath(attr)}, nil
		}
		return flakeAttr{file: source, setKind: hiveFile, name: attrPath(attr)}, nil
	}
	for _, kind := range setKinds {
		if name, ok := strings.CutPrefix(attr, kind.attribute+"."); ok && name != "" && source != "" {
			return flakeAttr{flake: source, setKind: kind, name: attrPath(name)}, nil
		}
	}
	return flakeAttr{}, fmt.Errorf("%w: it must have the form FLAKE#nixosConfigurations.NAME, FLAKE#colmenaHive.nodes.NAME, "+
		"FLAKE#colmena.NAME, FLAKE#deploy.nodes.NAME, hive.nix#NAME or default.nix#ATTRIBUTE", ErrNotSystem)
}

func isNixFile(source string) bool {
	return strings.HasSuffix(source, ".nix") && !strings.ContainsAny(source, "#:") && filepath.Base(source) != "flake.nix"
}

// SystemsFiles are the files in which nixos-rebuild looks for systems if there is no flake, in its order.
func SystemsFiles() []string { return []string{"system.nix", "default.nix"} }

// isSystemsFile reports whether an attribute of a file is a system. In other files, it is the name of a node of a hive.
func isSystemsFile(source string) bool { return slices.Contains(SystemsFiles(), filepath.Base(source)) }

// inHive comes before the name of a node if its hive is in one of the SystemsFiles.
const inHive = "colmena."

var plainAttribute = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_'-]*$`)

func quoteAttribute(name string) string {
	if plainAttribute.MatchString(name) {
		return name
	}
	return `"` + name + `"`
}

// NodeConf returns the nixos_conf of a member of a set, such as ".#colmenaHive", ".#deploy.nodes" or "hive.nix".
func NodeConf(set, name string) string {
	switch name = quoteAttribute(name); {
	case isNixFile(set) && isSystemsFile(set):
		return set + "#" + inHive + name
	case isNixFile(set):
		return set + "#" + name
	case strings.HasSuffix(set, "#colmenaHive"), strings.HasSuffix(set, "#deploy"):
		set += ".nodes"
	}
	return set + "." + name
}

// IsNodeSet reports whether Describe can read a set.
func IsNodeSet(set string) bool {
	attr, err := parseFlakeAttr(NodeConf(set, "x"))
	return err == nil && attr.reader != "nixos" && len(attr.name) == 1 && !strings.HasPrefix(set, "-")
}

// setArgv returns the command that evaluates body, in which "set" is the result of the reader in sets.nix, and "sources"
// is sources.nix.
func (c *Client) setArgv(ctx context.Context, dir string, a flakeAttr, format, body string) ([]string, error) {
	source, value := []string{c.installable(ctx, a.flake+"#"+a.output)}, "output"
	if a.file != "" {
		if !filepath.IsAbs(a.file) {
			a.file = filepath.Join(dir, a.file)
		}
		path, err := filepath.EvalSymlinks(a.file) // as colmena does
		if err != nil {
			return nil, err
		}
		source = []string{"--impure", "--expr", "import (/. + builtins.head " + nixList([]string{path}) + ")"}
		if !a.raw { // as with nix-build, its arguments have their defaults
			source[2] = "let v = " + source[2] + "; in if builtins.isFunction v then v { } else v"
		}
	}
	if a.raw {
		evaluator, err := c.colmenaEvaluator(ctx)
		if err != nil {
			return nil, err
		}
		value = fmt.Sprintf("(%s { rawHive = output; hermetic = %t; })", evaluator, a.file == "")
	}
	function := fmt.Sprintf("output: if %s then throw %q else let sources = (%s); set = (%s).%s %s; in %s",
		isPackage, hiddenByPackage, sourcesExpr, setsExpr, a.reader, value, body)
	return c.argv("nix", slices.Concat([]string{"eval", format}, source, []string{"--apply", function})...), nil
}

const (
	isPackage       = `output.type or "" == "derivation"`
	hiddenByPackage = "a package of the flake has the same name as this output; rename the package, or use Nix 2.19 or newer"
)

// installable returns the argument of Nix for the output of a flake. Nix prefers a package with the same name:
// legacyPackages has "colmena", and a script is often called "deploy". Only Nix 2.19 and newer can ask for the output
// itself. So can Lix, whose versions begin at 2.90.
func (c *Client) installable(ctx context.Context, output string) string {
	flake, name, _ := strings.Cut(output, "#")
	if name != "colmena" && name != "deploy" {
		return output
	}
	var major, minor int
	version, _ := c.Version(ctx) // the evaluation reports a missing Nix
	if _, err := fmt.Sscanf(version, "%d.%d", &major, &minor); err == nil && (major > 2 || minor >= 19) {
		return flake + "#." + name
	}
	return output
}

// Attributes returns the names in an output of a flake, such as ".#nixosConfigurations". It returns none if the flake
// does not have that output.
func (c *Client) Attributes(ctx context.Context, dir, output string) (names []string, err error) {
	const function = `x: if builtins.isFunction x then [ "" ] else if x.type or "" == "derivation" then [ ] else builtins.attrNames x`
	res, err := c.runIn(ctx, dir, c.argv("nix", "eval", "--json", c.installable(ctx, output), "--apply", function), nil)
	if failed, ok := errors.AsType[*commandError](err); ok && strings.Contains(failed.stderr, "' does not provide attribute '") {
		return nil, nil
	} else if err != nil {
		return nil, c.explainUntracked(ctx, dir, ".", err)
	}
	return names, json.Unmarshal([]byte(res.stdout), &names)
}

// WholeSet is the name with which Describe returns the settings of the set itself, and the names of its nodes.
const WholeSet = ""

// Describe returns the settings of nodes in a hive or in deploy.nodes as JSON, or their errors; see sets.nix. The settings
// of an unknown name are null. Results are cached like identities.
//
// The modules of a node take a fifth of the evaluation of its system. With withSystems, the same process goes on to evaluate
// the system, for the next call of Identities.
func (c *Client) Describe(ctx context.Context, dir, set string, names []string, withSystems bool) (map[string]json.RawMessage, map[string]error) {
	r := &identification{Client: c, dir: dir, what: "node"}
	described, failed := map[string]json.RawMessage{}, map[string]error{}
	var wanted []*evaluation
	for _, name := range names {
		attr, err := parseFlakeAttr(NodeConf(set, name))
		if err != nil {
			failed[name] = err
			continue
		}
		e := &evaluation{attr: attr, describes: true, nodes: []string{name}}
		if name == WholeSet {
			e.attr.name = nil
		} else if withSystems {
			e.then = &evaluation{attr: attr}
			r.all = append(r.all, e.then)
		}
		wanted, r.all = append(wanted, e), append(r.all, e)
	}
	defer time.AfterFunc(time.Second, func() { // most runs find everything in the cache, and need no line for this
		if _, shown := c.warned.LoadOrStore("nodes of "+set, true); !shown {
			c.cfg.Events.Step("nodes", "reading the nodes of "+set)
		}
	}).Stop()
	r.findKeys(ctx)
	missing := slices.DeleteFunc(slices.Clone(wanted), func(e *evaluation) bool { return e.err != nil || r.recallDescription(e) })
	r.warnOfUnseenFiles(ctx, missing)
	r.evaluate(ctx, missing)
	for _, e := range missing {
		if e.err == nil {
			c.results.Store(r.memoKey(e), cached{Description: e.description})
		}
		if system := e.then; system != nil && system.err == nil && system.identity != "" {
			system.warnings = append(e.warnings, system.warnings...)
			c.results.Store(r.memoKey(system), cached{Identity: system.identity, Warnings: system.warnings})
			missing = append(missing, system)
		}
	}
	r.remember(ctx, missing)
	for _, e := range wanted {
		if e.err != nil {
			failed[e.nodes[0]] = e.err
		} else {
			described[e.nodes[0]] = e.description
		}
	}
	return described, failed
}

// memoKey identifies a result of this run, even one that cannot be cached.
func (r *identification) memoKey(e *evaluation) string {
	return fmt.Sprintf("%q %#v %t", r.dir, e.attr, e.describes)
}

// recallDescription reports whether this run or the cache has the settings. They only count if the garbage collector has
// not removed the files that they name, such as the keyFile of a key.
func (r *identification) recallDescription(e *evaluation) bool {
	entry, _ := readCached(r.cfg.CacheDir, e.key)
	if earlier, ok := r.results.Load(r.memoKey(e)); ok {
		entry = earlier.(cached)
	}
	e.description = entry.Description
	return e.description != nil && !slices.ContainsFunc(entry.Needs, isMissing)
}

var namedPaths = regexp.MustCompile(DefaultStore + `/[0-9a-z]{32}-[\w+.?=-]+`)

// neededBy returns the existing store paths in a description.
func neededBy(description []byte) []string {
	return slices.DeleteFunc(namedPaths.FindAllString(string(description), -1), isMissing)
}

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return err != nil
}

// IsOtherProfile reports whether conf is a node of deploy-rs whose profile "system" activates something other than NixOS,
// such as system-manager. Describe cannot know that, because it takes an evaluation of the system.
func (c *Client) IsOtherProfile(ctx context.Context, dir, conf string) bool {
	if attr, err := parseFlakeAttr(conf); err != nil || attr.reader != "deploy-rs" {
		return false
	}
	_, err := c.Identity(ctx, dir, conf, "")
	return errors.Is(err, ErrNotSystem)
}

// KeyText returns the text of a key in the deployment.keys of a node. It is neither cached nor logged.
func (c *Client) KeyText(ctx context.Context, dir, conf, key string) ([]byte, error) {
	attr, err := parseFlakeAttr(conf)
	if err != nil {
		return nil, err
	}
	path := nixList(slices.Concat(attr.name, []string{"config", "deployment", "keys", key, "text"}))
	argv, err := c.setArgv(ctx, dir, attr, "--raw", "sources.stored (builtins.foldl' (set: name: set.${name}) set.nodes "+path+")")
	if err != nil {
		return nil, err
	}
	res, err := c.withoutOutput().evaluate(ctx, dir, argv)
	if err != nil {
		command := []string{"nix", "eval", fmt.Sprintf("%s.config.deployment.keys.%q.text", conf, key)}
		if attr.raw {
			command = []string{"colmena", "eval", "-E", fmt.Sprintf("hive: hive.nodes.%q.config.deployment.keys.%q.text", attr.name[0], key)}
		}
		return nil, fmt.Errorf("evaluating its text: %w; to see it, run: %s", err, shellescape.QuoteCommand(command))
	}
	return []byte(res.stdout), nil
}

// colmenaFiles makes "colmena eval" print the Nix files with which it evaluates a hive. emptyHive has just enough for that
// command to run without nixpkgs.
const (
	colmenaFiles = `args: let file = (builtins.unsafeGetAttrPos "nodes" args).file; in
map builtins.readFile [ file (dirOf file + "/options.nix") (dirOf file + "/modules.nix") ]`
	emptyHive = `{ meta.nixpkgs.lib.filterAttrs = _: _: { allowApplyAll = true; machinesFile = null; }; }`
)

// evaluator has colmena's own Nix code, which evaluates a hive.
type evaluator struct {
	once sync.Once
	expr string
	err  error
}

// colmenaEvaluator returns the Nix function with which the user's colmena evaluates a hive, so that the systems are the
// same. "colmena eval" itself would not do: it ignores mistyped options, takes few flags of Nix, and needs an impure
// evaluation for a flake, which could not be cached.
func (c *Client) colmenaEvaluator(ctx context.Context) (string, error) {
	c.colmena.once.Do(func() {
		files, err := c.readColmenaFiles(ctx)
		if err != nil {
			c.colmena.err = tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("install the colmena that you deploy with, for example", tfhosts.Shell("nix-shell -p colmena")),
				fmt.Errorf("tf-hosts needs colmena to evaluate a hive that is not a colmenaHive: %w", err))
			return
		}
		c.colmena.expr = fmt.Sprintf("(args: (%s\n) (args // { colmenaOptions = (%s\n); colmenaModules = (%s\n); }))", files[0], files[1], files[2])
	})
	return c.colmena.expr, c.colmena.err
}

func (c *Client) readColmenaFiles(ctx context.Context) (files [3]string, err error) {
	temp, err := os.MkdirTemp("", "tf-hosts-hive-")
	if err != nil {
		return files, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(temp)) }()
	hive := filepath.Join(temp, "hive.nix")
	if err := os.WriteFile(hive, []byte(emptyHive), 0o600); err != nil {
		return files, err
	}
	res, err := c.runIn(ctx, temp, []string{"colmena", "eval", "-f", hive, "-E", colmenaFiles}, nil)
	if errors.Is(err, ErrNotInstalled) {
		return files, errors.New("it is not in PATH")
	} else if err != nil {
		return files, err
	}
	return files, json.Unmarshal([]byte(res.stdout), &files)
}
