package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"mvdan.cc/sh/v3/syntax"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// The commands on the pages exist, with their verbs, flags, variables and make targets. The
// examples in the help of the commands are checked, too.
func TestDocsCommandsExist(t *testing.T) {
	seen := 0
	for _, page := range append(pages(t), filepath.Join(repository, "README.md")) {
		for _, b := range fences(t, readFile(t, page)) {
			at := fmt.Sprintf("%s:%d", page, b.line)
			switch kind, _, _ := strings.Cut(b.info, " "); kind {
			case "sh":
				seen += checkShell(t, at, b.text)
			case "yaml":
				for _, step := range workflowCommands.FindAllStringSubmatch(b.text, -1) {
					seen += checkShell(t, at, step[1]+step[2])
				}
			}
		}
	}
	if seen < 50 {
		t.Errorf("%d commands of tf-hosts were found, want those of all pages", seen)
	}
	for _, c := range below(documented()) {
		checkShell(t, "the help of "+c.CommandPath(), c.Example)
	}
}

// workflowCommands matches the script of a step in a workflow: an indented block, or one line.
var workflowCommands = regexp.MustCompile(`run: (?:\|\n((?: {10}.*\n)+)|(.*))`)

// otherTools lists the commands on the pages that do not belong to this project.
var otherTools = []string{
	"tar", "cat", "cd", "curl", "jq", "printenv", "install", "echo", "exit", "head", "base64", "ls", "sed", "sha256sum", "sort", "ssh-keygen", "umask", ".", "git", "tofu", "sudo", "mkdir",
}

// checkShell checks every command of a script, and counts those of tf-hosts.
func checkShell(t *testing.T, at, text string) (ours int) {
	t.Helper()
	file, err := syntax.NewParser().Parse(strings.NewReader(text), at)
	if err != nil {
		t.Errorf("%s: %v", at, err)
		return 0
	}
	printer := syntax.NewPrinter()
	word := func(w *syntax.Word) string {
		var b bytes.Buffer
		if err := printer.Print(&b, w); err != nil {
			t.Fatal(err)
		}
		s := b.String()
		if len(s) > 1 && (s[0] == '\'' || s[0] == '"') && s[len(s)-1] == s[0] {
			s = s[1 : len(s)-1]
		}
		return s
	}
	syntax.Walk(file, func(n syntax.Node) bool {
		call, ok := n.(*syntax.CallExpr)
		if !ok {
			return true
		}
		var argv []string
		for _, w := range call.Args {
			argv = append(argv, word(w))
		}
		if len(argv) == 0 {
			return true
		}
		verb := ""
		for _, a := range call.Assigns {
			if name := a.Name.Value; !isVariable(name, argv) {
				t.Errorf("%s: %q: the program reads no variable %s", at, argv, name)
			} else if name == "TF_VERB" {
				verb = word(a.Value)
			}
		}
		switch {
		case argv[0] == "tf-hosts":
			ours++
			if err := checkCommandLine(argv[1:]); err != nil {
				t.Errorf("%s: %q: %v", at, argv, err)
			}
		case argv[0] == "nix":
			args, ok := appCommand(argv)
			if !ok {
				return true // another command than nix run
			}
			ours++
			if err := checkCommandLine(insertVerb(newRootCommand(newProgram()), args, verb)); err != nil {
				t.Errorf("%s: %q: %v", at, argv, err)
			}
		case argv[0] == "make":
			for _, target := range argv[1:] {
				if !strings.Contains(readFile(t, filepath.Join(repository, "Makefile")), "\n"+target+":") {
					t.Errorf("%s: there is no target %q", at, target)
				}
			}
		case !slices.Contains(otherTools, argv[0]):
			t.Errorf("%s: %q is a command of nobody that is known here", at, argv[0])
		}
		return true
	})
	return ours
}

// appCommand returns the arguments that "nix run .#APP -- ARG..." passes to tf-hosts.
func appCommand(argv []string) ([]string, bool) {
	if len(argv) < 3 || argv[1] != "run" {
		return nil, false
	}
	_, app, ok := strings.Cut(argv[2], "#")
	args := argv[3:]
	if len(args) > 0 && args[0] == "--" {
		args = args[1:]
	}
	verb, all := strings.CutPrefix(app, "all-")
	if len(args) == 0 && (app == "tf-hosts" || app == "all") {
		args = []string{"apply"}
	}
	switch {
	case !ok || app == "tf-hosts":
		return args, true
	case app == "all":
		return append([]string{"all"}, args...), true
	case all:
		return append([]string{"all", verb}, args...), true
	}
	return append([]string{app}, args...), true
}

// isVariable reports whether the program reads a variable. "run" also reads the variables of its
// node.
func isVariable(name string, argv []string) bool {
	node := []string{"nixos_conf", "username", "host", "key_file", "host_key", "ssh_opts"}
	return slices.ContainsFunc(setup.Variables(), func(v setup.Variable) bool { return v.Name == name }) ||
		len(argv) > 1 && argv[1] == "run" && slices.Contains(node, name)
}

// checkCommandLine parses a command line like the program, but runs nothing.
func checkCommandLine(args []string) error {
	root := newRootCommand(newProgram())
	root.InitDefaultCompletionCmd() // what cobra adds when it runs
	root.InitDefaultVersionFlag()
	args, _, err := separateNixFlags(root, args, "/")
	if err != nil {
		return err
	}
	c, rest, err := root.Find(separateTofuFlags(root, args))
	if err != nil {
		return err
	}
	if err := c.ParseFlags(rest); err != nil {
		return err
	}
	operands := c.Flags().Args()
	if c.HasSubCommands() && len(operands) > 0 {
		return noVerbError(c, operands[0])
	}
	if _, ok := tofuVerb(c); !ok {
		return c.ValidateArgs(operands)
	}
	for _, a := range operands {
		name, _, _ := strings.Cut(strings.TrimLeft(a, "-"), "=")
		if strings.HasPrefix(a, "-") && !bootstrap.IsTofuFlag(name) {
			return fmt.Errorf("neither tf-hosts nor OpenTofu has the flag %s", a)
		}
	}
	return nil
}

// The setup files on the pages, and the parts of setup files, are valid.
func TestDocsSetupsAreValid(t *testing.T) {
	const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
	getenv := func(name string) string { return map[string]string{"HOME": "/home/me"}[name] }
	seen := 0
	for _, page := range append(pages(t), filepath.Join(repository, "README.md")) {
		for _, b := range fences(t, readFile(t, page)) {
			if kind, _, _ := strings.Cut(b.info, " "); kind != "json" {
				continue
			}
			seen++
			whole := map[string]any{
				"version": 1, "nodes": map[string]any{
					"prod.app1":  map[string]any{"nixos_conf": "./app1.nix", "host": "h1", "tags": []string{"canary"}},
					"prod.state": map[string]any{"nixos_conf": "./state.nix", "host": "h2"}, "prod.state1": map[string]any{"nixos_conf": "./state.nix", "host": "h3"},
				},
			}
			text := strings.TrimSpace(b.text)
			if !strings.HasPrefix(text, "{") {
				text = "{" + text + "}"
			}
			if err := json.Unmarshal([]byte(strings.ReplaceAll(text, "ssh-ed25519 AAAA…", key)), &whole); err != nil {
				t.Errorf("%s:%d: %v", page, b.line, err)
				continue
			}
			dir := t.TempDir()
			all, err := json.Marshal(whole)
			if err != nil {
				t.Fatal(err)
			}
			path := filepath.Join(dir, "tf-hosts.json")
			if err := os.WriteFile(path, all, 0o600); err != nil {
				t.Fatal(err)
			}
			_, err = setup.Load(t.Context(), setup.Options{Path: path, WithoutSecrets: true, Env: setup.Environment{Getenv: getenv}, CheckOptions: remote.CheckOptions})
			if err != nil {
				t.Errorf("%s:%d: %v", page, b.line, err)
			}
		}
	}
	if seen < 10 {
		t.Errorf("%d parts of a setup were found, want those of all pages", seen)
	}
}

// The check finds command lines that do not exist.
func TestCheckCommandLine(t *testing.T) {
	for line, fine := range map[string]bool{
		"apply": true, "state list": true, "plan -detailed-exitcode": true, "plan --target=x --on a": true,
		"all --group web force-unlock ID": true, "backend serve --dir x": true, "rollback n --to /p": true, "exec --on * -- frob -x": true,
		"aply": false, "apply --on-faild": false, "plan -detailed-exitcodes": false, "all aply": false, "backend serv": false,
		"status x": true, "exec --nope": false, "schema x": false, "state-restore --locally": false,
	} {
		if err := checkCommandLine(strings.Fields(line)); (err == nil) != fine {
			t.Errorf("checkCommandLine(%q) = %v, want it to be fine: %v", line, err, fine)
		}
	}
}

// The Nix code on the pages can be parsed.
func TestDocsNixParses(t *testing.T) {
	nix, err := exec.LookPath("nix-instantiate")
	if err != nil {
		if os.Getenv("CI") != "" {
			t.Fatal(err)
		}
		t.Skip(err)
	}
	seen := 0
	for _, page := range pages(t) {
		for _, b := range fences(t, readFile(t, page)) {
			if b.info != "nix" {
				continue
			}
			seen++
			cmd := exec.Command(nix, "--parse", "-")
			cmd.Stdin = strings.NewReader(b.text)
			cmd.Env = append(os.Environ(), fleettest.NixEnv()...)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%s:%d: %v\n%s", page, b.line, err, out)
			}
		}
	}
	if seen == 0 {
		t.Error("no page has Nix")
	}
}

// The setup file of the template for Hetzner is valid, and its nodes wait for their machines.
func TestSetupOfTheHetznerTemplate(t *testing.T) {
	getenv := func(name string) string { return map[string]string{"HOME": "/home/me"}[name] }
	s, err := setup.Load(t.Context(), setup.Options{
		Path: filepath.Join(repository, "nix", "template-hetzner", "tf-hosts.json"), WithoutSecrets: true,
		Env: setup.Environment{Getenv: getenv}, CheckOptions: remote.CheckOptions,
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{s.Self.Node, "app1"} {
		if n := s.Nodes[name]; !n.AwaitsMachine || !n.Installs || len(n.Keys) == 0 {
			t.Errorf("node %q: %+v, want one that waits for its machine, is installed and has a key", name, n)
		}
	}
}
