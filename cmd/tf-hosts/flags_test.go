package main

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/setup"
)

// Every command lists the variables that it reads, and every variable is read by a command.
func TestVariablesByCommand(t *testing.T) {
	variables := variablesByCommand()
	for _, c := range below(newRootCommand(newProgram())) {
		if _, ok := variables[commandName(c)]; !ok && !c.HasSubCommands() {
			t.Errorf("variablesByCommand has no entry for %q", commandName(c))
		}
	}
	for _, v := range setup.Variables() {
		read := false
		for command, names := range variables {
			read = read || command != "env" && slices.Contains(names, v.Name)
		}
		if !read && v.Name != "NO_COLOR" {
			t.Errorf("no command in variablesByCommand reads %s", v.Name)
		}
	}
}

// The help is for people who see it for the first time. It fits on a small terminal.
func TestHelpFitsOnOneScreen(t *testing.T) {
	root := newRootCommand(newProgram())
	text := rootHelp(root, false)
	if n := strings.Count(text, "\n"); n > 23 { // and a prompt
		t.Errorf("the help has %d lines:\n%s", n, text)
	}
	texts := map[string]string{"tf-hosts": text}
	for _, c := range below(root) {
		texts[c.CommandPath()] = commandHelp(c, false)
	}
	for command, text := range texts {
		for line := range strings.Lines(text) {
			if n := len([]rune(strings.TrimSuffix(line, "\n"))); n > helpWidth {
				t.Errorf("%s: a line has %d columns: %s", command, n, line)
			}
		}
	}
}
