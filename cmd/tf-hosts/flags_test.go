package main

import (
	"regexp"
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
		for _, names := range variables {
			read = read || slices.Contains(names, v.Name)
		}
		if !read && v.Flag != "" && v.Name != "NO_COLOR" {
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

func TestApplyHasFewFlags(t *testing.T) {
	apply := commandNamed(newRootCommand(newProgram()), "apply")
	for all, most := range map[bool]int{false: 12, true: 36} {
		if flags := regexp.MustCompile(`(?m)^ {2,6}(-., )?--`).FindAllString(flagList(apply, all), -1); len(flags) > most {
			t.Errorf("the help has %d flags, want at most %d:\n%s", len(flags), most, flagList(apply, all))
		}
	}
}
