package fleettest

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"text/template"
)

//go:embed closure
var closureFiles embed.FS

// DemoUnit is the service that every system of fleettest starts. It writes the
// system's marker to DemoFile.
const (
	DemoUnit = "tf-hosts-demo.service"
	DemoFile = "/run/demo/version"
)

// ClosureSpec describes a system for tests. Equal specs have the same store path, wherever their
// files are.
type ClosureSpec struct {
	Name    string // default "host"
	Version string // default "1"
	// Marker is the text that the demo service shows. The default is Version.
	Marker string
	// HTTPPort makes the demo service answer HTTP requests with the marker, unless it is 0.
	HTTPPort int
	// Units are additional services that the activation starts: their text by file name. @toplevel@
	// becomes the store path of the system.
	Units map[string]string
	// Files are additional files of the system: their content, by their path in the system. Scripts
	// and programs become executable. switch-to-configuration reads "switch-inhibitors" (lines "NAME VALUE"),
	// "init-interface-version", "boot-counting" (only whether it exists) and
	// "user-activation/NAME", a script for the user NAME. The activation script runs each "activation/NAME" as a
	// snippet, in each switch and at each boot.
	Files map[string]string
	// Specialisations are other systems, by their name in the directory "specialisation".
	Specialisations map[string]*Closure
	// PreSwitch is a shell script that runs as the pre-switch check of the system. Its arguments
	// are the system and the action.
	PreSwitch string
	// Behaviour is what switch-to-configuration does in addition to its normal work, by action:
	// check, dry-activate, boot, test or switch. "activate" is both test and switch.
	Behaviour map[string]Behaviour
	// PayloadPaths adds this many store paths, each with PayloadBytes bytes.
	PayloadPaths int
	PayloadBytes int
	// PayloadIsRandom makes those bytes incompressible.
	PayloadIsRandom bool
	// Trees adds a store path for each name, with the files of a directory of this machine.
	Trees map[string]string
	// Packages adds a store path with PayloadBytes bytes for each of these names, such as
	// "openssl-3.5.1".
	Packages []string
	// BuildFails makes the build fail with exit code 1. The evaluation still succeeds.
	BuildFails bool
	// Omit lists files that are missing from the system, such as "nixos-version".
	Omit []string
	// Bare leaves out the demo service.
	Bare bool
	// Boot makes the system one for a virtual machine. Such a system can be written only after a
	// virtual machine was started, which fetches the kernel.
	Boot *BootSpec
}

// Behaviour changes an action of switch-to-configuration. It sleeps, does its normal work, runs
// Shell, and then hangs or exits.
type Behaviour struct {
	// SleepSeconds is the pause before the normal work.
	SleepSeconds int
	// Shell is a POSIX shell script that runs after the normal work.
	Shell string
	// Hang makes the action hang after its work. It can be killed.
	Hang bool
	// Exit replaces the exit code after the normal work, unless it is 0.
	Exit int
	// Nothing skips the normal work, and exits with Exit.
	Nothing bool
}

// FailingUnit returns a service for ClosureSpec.Units that fails to start, so that
// switch-to-configuration exits with 4.
func FailingUnit() string {
	return "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo this unit fails on purpose; exit 1'\n"
}

// Closure has the Nix files of a system, in the forms that nixos_conf accepts.
type Closure struct {
	Name string
	Dir  string
	// File evaluates to { config.system.build.toplevel = …; }.
	File string
	// PlainFile evaluates to the derivation itself.
	PlainFile string
	// FlakeRef is DIR#nixosConfigurations.NAME.
	FlakeRef string
	// Drv and Out are store paths. Instantiate sets both; Out exists after Build.
	Drv, Out string
}

func baseClosure() ClosureSpec {
	return ClosureSpec{Name: "base", Version: "0", Bare: true}
}

// baseClosureText returns everything that determines the base closure, as one string.
func baseClosureText() (string, error) {
	files, err := baseClosure().files("")
	if err != nil {
		return "", err
	}
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(files)) {
		b.WriteString(name + "\x00" + files[name] + "\x00")
	}
	return b.String(), nil
}

// NewClosure writes the Nix files of a system into dir, and creates dir if it is missing. It does
// not run Nix.
func NewClosure(dir string, spec ClosureSpec) (*Closure, error) {
	if spec.Boot == nil {
		return newClosure(dir, spec, "")
	}
	cache, err := CacheDir()
	if err != nil {
		return nil, err
	}
	return newClosure(dir, spec, cache)
}

func newClosure(dir string, spec ClosureSpec, cache string) (*Closure, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	spec = spec.complete()
	files, err := spec.files(cache)
	if err != nil {
		return nil, fmt.Errorf("writing closure %q: %w", spec.Name, err)
	}
	// Files of an earlier spec would become part of this closure.
	if err := os.RemoveAll(filepath.Join(dir, "files")); err != nil {
		return nil, fmt.Errorf("writing closure %q: %w", spec.Name, err)
	}
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return nil, fmt.Errorf("writing closure %q: %w", spec.Name, err)
		}
		mode := os.FileMode(0o644)
		if strings.HasPrefix(text, "#!") || strings.HasPrefix(text, "\x7fELF") {
			mode = 0o755
		}
		if err := os.WriteFile(path, []byte(text), mode); err != nil {
			return nil, fmt.Errorf("writing closure %q: %w", spec.Name, err)
		}
	}
	return &Closure{
		Name:      spec.Name,
		Dir:       dir,
		File:      filepath.Join(dir, "default.nix"),
		PlainFile: filepath.Join(dir, "plain.nix"),
		FlakeRef:  "path:" + dir + "#nixosConfigurations." + spec.Name,
	}, nil
}

func (spec ClosureSpec) complete() ClosureSpec {
	spec.Name = cmp.Or(spec.Name, "host")
	spec.Version = cmp.Or(spec.Version, "1")
	spec.Marker = cmp.Or(spec.Marker, spec.Version)
	return spec
}

// files returns the files of the closure by their path in its directory. cache has the kernel for Boot.
func (spec ClosureSpec) files(cache string) (map[string]string, error) {
	spec = spec.complete()
	word := regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]*$`)
	if !word.MatchString(spec.Name) || !word.MatchString(spec.Version) {
		return nil, fmt.Errorf("bad name %q or version %q", spec.Name, spec.Version)
	}
	if strings.ContainsAny(spec.Marker, "'\n") {
		return nil, fmt.Errorf("bad marker %q", spec.Marker)
	}
	tmpl, err := template.ParseFS(closureFiles, "closure/plain.nix.tmpl")
	if err != nil {
		return nil, err
	}
	var plain bytes.Buffer
	err = tmpl.Execute(&plain, struct {
		ClosureSpec
		System      string
		PayloadSeed string
	}{spec, nixSystem(), "payload of " + spec.Name + " " + spec.Version})
	if err != nil {
		return nil, err
	}
	files := map[string]string{
		"plain.nix":                   plain.String(),
		"default.nix":                 "{ config.system.build.toplevel = import ./plain.nix; }\n",
		"flake.nix":                   "{\n  outputs = { self }: {\n    nixosConfigurations.\"" + spec.Name + "\" = import ./default.nix;\n  };\n}\n",
		"files/system/nixos-version":  "26.05." + spec.Name + "." + spec.Version,
		"files/system/kernel":         "stand-in for a kernel\n",
		"files/system/initrd":         "stand-in for an initrd\n",
		"files/system/kernel-params":  "",
		"files/system/system":         nixSystem(),
		"files/system/behaviour":      spec.behaviour(),
		"files/system/sw/share/empty": "",
	}
	port := ""
	if spec.HTTPPort != 0 {
		port = fmt.Sprint(spec.HTTPPort)
	}
	for name, from := range map[string]string{
		"files/demo": "demo",
		"files/system/bin/switch-to-configuration":    "switch-to-configuration",
		"files/system/activate":                       "activate",
		"files/system/init":                           "init",
		"files/system/etc/systemd/system/" + DemoUnit: "demo.service",
	} {
		if spec.Bare && from == "demo.service" {
			continue
		}
		b, err := closureFiles.ReadFile("closure/" + from)
		if err != nil {
			return nil, err
		}
		text := string(b)
		if from == "demo" {
			text = strings.NewReplacer("@marker@", spec.Marker, "@port@", port).Replace(text)
		}
		files[name] = text
	}
	if spec.Boot != nil {
		boot, err := spec.Boot.files(bootFilesIn(cache), files["files/system/nixos-version"])
		if err != nil {
			return nil, err
		}
		maps.Copy(files, boot)
	}
	for name, text := range spec.Units {
		files["files/system/etc/systemd/system/"+name] = text
	}
	for name, text := range spec.Files {
		files["files/system/"+name] = text
	}
	if spec.PreSwitch != "" {
		files["files/system/pre-switch"] = spec.PreSwitch + "\n"
	}
	return files, nil
}

// behaviour returns the shell functions that switch-to-configuration reads.
func (spec ClosureSpec) behaviour() string {
	var before, after strings.Builder
	for _, a := range slices.Sorted(maps.Keys(spec.Behaviour)) {
		b := spec.Behaviour[a]
		if a == "activate" {
			a = "test | switch"
		}
		fmt.Fprintf(&before, "\t%s)\n\t\t:\n", a)
		fmt.Fprintf(&after, "\t%s)\n\t\t:\n", a)
		if b.SleepSeconds > 0 {
			fmt.Fprintf(&before, "\t\tsleep %d\n", b.SleepSeconds)
		}
		if b.Nothing {
			fmt.Fprintf(&before, "\t\texit %d\n", b.Exit)
		}
		if b.Shell != "" {
			fmt.Fprintf(&after, "%s\n", b.Shell)
		}
		if b.Hang {
			fmt.Fprintf(&after, "\t\tsleep infinity\n")
		}
		if b.Exit != 0 {
			fmt.Fprintf(&after, "\t\tstatus=%d\n", b.Exit)
		}
		fmt.Fprint(&before, "\t\t;;\n")
		fmt.Fprint(&after, "\t\t;;\n")
	}
	return fmt.Sprintf("before() {\n\tcase $action in\n%s\tesac\n}\nafter() {\n\tcase $action in\n%s\tesac\n}\n", before.String(), after.String())
}

// NixEnv returns the environment in which Nix can build closures on this machine: without a daemon,
// a sandbox or a binary cache. Set it for the program under test, too.
func NixEnv() []string {
	return []string{
		"NIX_REMOTE=local",
		"NIX_CONFIG=sandbox = false\nbuild-users-group =\nsubstitute = false\nsubstituters =\nexperimental-features = nix-command flakes",
	}
}

func nix(ctx context.Context, argv ...string) (string, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), NixEnv()...)
	return runCommand(cmd)
}

// Instantiate evaluates the closure and sets Drv and Out. It builds nothing.
func (c *Closure) Instantiate(ctx context.Context) error {
	drv, err := nix(ctx, "nix-instantiate", c.PlainFile)
	if err != nil {
		return fmt.Errorf("evaluating closure %q: %w", c.Name, err)
	}
	drv = strings.TrimSpace(drv)
	// The derivation begins with its output. Reading it here saves a call of nix-store for each
	// system of the tests.
	text, err := os.ReadFile(drv)
	if err != nil {
		return fmt.Errorf("evaluating closure %q: %w", c.Name, err)
	}
	out := regexp.MustCompile(`^Derive\(\[\("out","([^"]+)"`).FindSubmatch(text)
	if out == nil {
		return fmt.Errorf("evaluating closure %q: %s names no output", c.Name, drv)
	}
	c.Drv, c.Out = drv, string(out[1])
	return nil
}

// Build evaluates and builds the closure into this machine's store, unless the store has it.
func (c *Closure) Build(ctx context.Context) error {
	if err := c.Instantiate(ctx); err != nil {
		return err
	}
	// Nix sets the time of a finished output to 1, and removes its lock after it has registered it.
	if out, err := os.Stat(c.Out); err == nil && out.ModTime().Unix() == 1 && !exists(c.Out+".lock") {
		return nil
	}
	if _, err := nix(ctx, "nix-store", "--realise", c.Drv); err != nil {
		return fmt.Errorf("building closure %q: %w", c.Name, err)
	}
	return nil
}
