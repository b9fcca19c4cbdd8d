package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

func variablesDoc(*testing.T) string {
	var b strings.Builder
	for _, v := range setup.Variables() {
		name := v.Name
		if v.Bool {
			name += "=1"
		}
		b.WriteString(item(name, []string{code(labelled("--", v.Flag)), code(strings.TrimPrefix(v.Key, "$.")), labelled("default ", v.Default)}, v.Doc))
	}
	return b.String()
}

// schemaNode has the parts of the JSON Schema that the reference shows.
type schemaNode struct {
	Description          string                `json:"description"`
	Type                 any                   `json:"type"`
	Const                any                   `json:"const"`
	Enum                 []any                 `json:"enum"`
	Default              any                   `json:"default"`
	Minimum              *int                  `json:"minimum"`
	Required             []string              `json:"required"`
	Ref                  string                `json:"$ref"`
	Items                *schemaNode           `json:"items"`
	Properties           map[string]schemaNode `json:"properties"`
	AdditionalProperties json.RawMessage       `json:"additionalProperties"`
	Defs                 map[string]schemaNode `json:"$defs"`
}

// setupDoc returns a list for each object of the setup file.
func setupDoc(t *testing.T) string {
	var root schemaNode
	if err := json.Unmarshal(setup.Schema(), &root); err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	var object func(title string, n schemaNode)
	resolve := func(n schemaNode) schemaNode {
		if name, ok := strings.CutPrefix(n.Ref, "#/$defs/"); ok {
			target := root.Defs[name]
			if n.Default != nil {
				target.Default = n.Default
			}
			if n.Description != "" {
				target.Description = n.Description
			}
			return target
		}
		return n
	}
	object = func(title string, n schemaNode) {
		fmt.Fprintf(&b, "## %s\n\n%s\n\n", title, n.Description)
		type later struct {
			title string
			n     schemaNode
		}
		var more []later
		for _, name := range slices.Sorted(maps.Keys(n.Properties)) {
			p := resolve(n.Properties[name])
			kind, deeper := schemaType(p), p
			if p.Items != nil {
				deeper = resolve(*p.Items)
				if deeper.Description == "" {
					deeper.Description = p.Description
				}
			}
			var each schemaNode
			if json.Unmarshal(p.AdditionalProperties, &each) == nil && each.Ref != "" {
				deeper = resolve(each)
			}
			if len(deeper.Properties) > 0 {
				kind = fmt.Sprintf("[%s](#%s)", kind, name)
				if name != "runner" || title == "The file" {
					more = append(more, later{name, deeper})
				}
				if p.Description == deeper.Description {
					p.Description = ""
				}
			}
			def := ""
			if p.Default != nil {
				text, err := json.Marshal(p.Default)
				if err != nil {
					t.Fatal(err)
				}
				def = "default " + code(string(text))
			}
			if slices.Contains(n.Required, name) {
				def = "required"
			}
			b.WriteString(item(name, []string{kind, def}, p.Description))
		}
		b.WriteString("\n")
		for _, m := range more {
			if m.title != "nodes" && m.title != "ssh" || title == "The file" {
				object(m.title, m.n)
			}
		}
	}
	object("The file", root)
	return b.String()
}

func schemaType(n schemaNode) string {
	switch {
	case n.Const != nil:
		return code(fmt.Sprint(n.Const))
	case len(n.Enum) > 0:
		var all []string
		for _, v := range n.Enum {
			all = append(all, code(fmt.Sprint(v)))
		}
		return strings.Join(all, ", ")
	case n.Minimum != nil:
		return fmt.Sprintf("%v from %d", n.Type, *n.Minimum)
	}
	if all, ok := n.Type.([]any); ok {
		return strings.ReplaceAll(strings.Trim(fmt.Sprint(all), "[]"), " ", " or ")
	}
	return fmt.Sprint(n.Type)
}

// nixDoc documents the functions of nix/lib: each has a block comment right above its name.
func nixDoc(t *testing.T) string {
	files, err := filepath.Glob(filepath.Join(repository, "nix", "lib", "*.nix"))
	if err != nil {
		t.Fatal(err)
	}
	function := regexp.MustCompile(`(?s)/\*\n(.*?)\*/\s*([A-Za-z][A-Za-z0-9]*) =`)
	docs := map[string]string{}
	for _, file := range files {
		for _, m := range function.FindAllStringSubmatch(readFile(t, file), -1) {
			docs[m[2]] = nixComment(m[1])
		}
	}
	if len(docs) == 0 {
		return "There is none in this version."
	}
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(docs)) {
		fmt.Fprintf(&b, "## %s\n\n%s", name, docs[name])
	}
	return b.String()
}

// nixComment returns a block comment as Markdown. The text after "Type:" and "Example:" is code.
func nixComment(text string) string {
	lines := strings.Split(strings.TrimRight(text, " \n"), "\n")
	indent := len(lines[0]) - len(strings.TrimLeft(lines[0], " "))
	var b strings.Builder
	var block []string
	flush := func() {
		if block != nil {
			b.WriteString(fenced("text", strings.Trim(strings.Join(block, "\n"), "\n")))
		}
		block = nil
	}
	for _, line := range lines {
		line = line[min(indent, len(line)-len(strings.TrimLeft(line, " "))):]
		first, isType := strings.CutPrefix(line, "Type:")
		switch {
		case isType:
			flush()
			block = []string{strings.TrimSpace(first)}
		case line == "Example:":
			flush()
			block = []string{}
		case block != nil && (line == "" || strings.HasPrefix(line, "  ")):
			block = append(block, strings.TrimPrefix(line, "  "))
		default:
			flush()
			b.WriteString(line + "\n")
		}
	}
	flush()
	return strings.TrimRight(b.String(), "\n") + "\n\n"
}

// nixosOptionsDoc documents the options of the NixOS modules. A lib that returns texts replaces
// that of nixpkgs.
func nixosOptionsDoc(t *testing.T) string {
	nix, err := exec.LookPath("nix-instantiate")
	if err != nil {
		if os.Getenv("CI") != "" {
			t.Error(err)
		}
		return ""
	}
	expression := `
		let
		  types = {
		    str = "text"; lines = "lines of text"; bool = "true or false"; port = "port"; package = "package"; raw = "list";
		    ints = { unsigned = "number from 0"; positive = "number from 1"; };
		    nullOr = t: "null or " + t; listOf = t: "list of " + t;
		    attrsOf = t: if builtins.isAttrs t then t else "attributes of " + t;
		    submodule = m: { inside = m.options; };
		  };
		  lib = {
		    inherit types;
		    mkOption = o: o // { isOption = true; };
		    mkEnableOption = what: { isOption = true; type = types.bool; default = false; description = "Whether to enable " + what + "."; };
		    literalExpression = text: { inherit text; };
		  };
		  show = v: if v ? text then v.text else builtins.toJSON v;
		  walk = path: o:
		    if o.isOption or false then
		      if o.internal or false then [ ]
		      else if builtins.isAttrs o.type then walk (path + ".NAME") o.type.inside
		      else [ {
		        name = path; inherit (o) type description;
		        default = if o ? defaultText then show o.defaultText else if o ? default then show o.default else "";
		      } ]
		    else builtins.concatMap (n: walk (path + "." + n) o.${n}) (builtins.attrNames o);
		  options = file: (import file { inherit lib; config = { services = { tf-hosts-backend = { }; tf-hosts-node = { }; }; }; pkgs = { }; }).options.services;
		in builtins.concatMap (file: let o = options file; in builtins.concatMap (n: walk ("services." + n) o.${n}) (builtins.attrNames o))
		  [ ` + "%s" + ` ]`
	var files []string
	for _, name := range []string{"backend.nix", "node.nix"} {
		file, err := filepath.Abs(filepath.Join(repository, "nix", "modules", name))
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	cmd := exec.Command(nix, "--eval", "--strict", "--json", "-E", fmt.Sprintf(expression, strings.Join(files, " ")))
	cmd.Env = append(os.Environ(), fleettest.NixEnv()...)
	out, err := cmd.Output()
	if err != nil {
		var exit *exec.ExitError
		if errors.As(err, &exit) {
			t.Fatalf("%v\n%s", err, exit.Stderr)
		}
		t.Fatal(err)
	}
	var options []struct{ Name, Type, Description, Default string }
	if err := json.Unmarshal(out, &options); err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	for _, o := range options {
		b.WriteString(item(o.Name, []string{o.Type, labelled("default ", code(o.Default))}, o.Description))
	}
	return b.String()
}

// The job that checks a pull request has no password, so its jq has to remove every setting that names a shared state.
func TestSlowCheckOfAPullRequestNeedsNoState(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/how-to/ci.md")
	if err != nil {
		t.Fatal(err)
	}
	filters := regexp.MustCompile(`jq 'del\((.*)\)'`).FindAllStringSubmatch(string(page), -1)
	if len(filters) == 0 {
		t.Fatal("the page has no filter")
	}
	for _, filter := range filters {
		file := map[string]any{
			"version": 1, "nodes": map[string]any{"a": map[string]any{"nixos_conf": ".#a", "host": "a.test"}},
			"state": "s3://bucket/key", "bootstrap": true, "self_backend": map[string]any{"node": "a"},
			"http_backend": map[string]any{"username": "ci", "password_file": "missing"},
		}
		for key := range strings.SplitSeq(filter[1], ", ") {
			delete(file, strings.TrimPrefix(key, "."))
		}
		text, err := json.Marshal(file)
		if err != nil {
			t.Fatal(err)
		}
		if s, err := setup.Load(t.Context(), setup.Options{Path: filepath.Join(t.TempDir(), "check.json"), Text: text}); err != nil || !s.IsLocal() {
			t.Errorf("after %s, the state is not local: %v", filter[0], err)
		}
	}
}
