package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A command in a string gets neither --setup nor --group, so it would work on another state.
func TestCommandsInMessagesAreValues(t *testing.T) {
	var verbs []string
	for _, c := range newRootCommand(&program{}).Commands() {
		verbs = append(verbs, c.Name())
	}
	literal := regexp.MustCompile(`(^|: |=\S* |\b(run|use|then) )tf-hosts ($|%|--|(` + strings.Join(verbs, "|") + `)\b)`)
	files := token.NewFileSet()
	inspect := func(node ast.Node) bool {
		lit, ok := node.(*ast.BasicLit)
		if !ok || strings.Contains(lit.Value, "\n") { // a text with several lines is help
			return true
		}
		if text, err := strconv.Unquote(lit.Value); err == nil && literal.MatchString(text) {
			t.Errorf("%s: use tfhosts.Cmd for the command in %s", files.Position(lit.Pos()), lit.Value)
		}
		return true
	}
	for _, dir := range []string{"backend", "bootstrap", "cmd", "internal", "runner", "tfgen"} {
		err := filepath.WalkDir(filepath.Join("..", "..", dir), func(path string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.Name() == "fleettest", entry.Name() == "provider": // OpenTofu prints the messages of the provider
				return fs.SkipDir
			case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
				return nil
			}
			file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
			if err == nil {
				ast.Inspect(file, inspect)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestCommandsGetTheFlagsThatTheyAccept(t *testing.T) {
	variables, inGroups := variablesByCommand(), map[string]bool{}
	for _, c := range commandsBelow(commandNamed(newRootCommand(&program{}), "all")) {
		inGroups[commandName(c)] = true
	}
	for verb := range variables {
		line := tfhosts.Advise("", tfhosts.Cmd(verb)).In(tfhosts.HintFlags{Setup: "a.json", Group: "web"}).String()
		setup := slices.Contains(variables[verb], "TF_HOSTS_SETUP")
		if strings.Contains(line, "--setup a.json") != setup || strings.Contains(line, "all --group web") != inGroups[verb] {
			t.Errorf("%s; want --setup: %v, --group: %v", line, setup, inGroups[verb])
		}
	}
}
