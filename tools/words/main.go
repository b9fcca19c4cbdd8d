// Command words finds phrases that the project avoids, in the tracked
// text files of the given directories. words.txt lists them.
package main

import (
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

//go:embed words.txt
var list string

// text lists the kinds of files that people read; scripts and the Makefile have no extension. Others, such as man pages, are
// generated from them.
var text = []string{"", ".go", ".md", ".nix", ".sh", ".tf", ".hcl", ".json", ".txtar"}

// A habit is a phrase to avoid. If the pattern has a group, only text in the group counts.
type habit struct {
	pattern *regexp.Regexp
	instead string
}

func main() {
	found, err := check(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "words:", err)
		os.Exit(2)
	}
	for _, line := range found {
		fmt.Println(line)
	}
	if len(found) > 0 {
		fmt.Fprintf(os.Stderr, "words: %d to rewrite; rewrite the sentence, not only the word\n", len(found))
		os.Exit(1)
	}
}

// check returns a line for each habit in the tracked files of the directories.
func check(dirs []string) (found []string, err error) {
	habits, err := parse(list)
	if err != nil {
		return nil, err
	}
	files, err := exec.Command("git", append([]string{"ls-files", "-z", "--"}, dirs...)...).Output()
	if err != nil {
		return nil, fmt.Errorf("git ls-files: %w", err)
	}
	for name := range strings.SplitSeq(string(files), "\x00") {
		if !slices.Contains(text, filepath.Ext(name)) {
			continue
		}
		data, err := os.ReadFile(name)
		if errors.Is(err, os.ErrNotExist) { // deleted, and not committed yet
			continue
		}
		if err != nil {
			return found, err
		}
		number := 0
		for line := range strings.Lines(string(data)) {
			number++
			for _, h := range habits {
				for _, word := range h.find(line) {
					found = append(found, fmt.Sprintf("%s:%d: %s: %s", name, number, word, h.instead))
				}
			}
		}
	}
	return found, nil
}

// parse reads lines of the form "pattern → what to write instead".
func parse(list string) (habits []habit, err error) {
	for line := range strings.SplitSeq(list, "\n") {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		pattern, instead, ok := strings.Cut(line, " → ")
		if !ok {
			return nil, fmt.Errorf("words.txt: missing → in %q", line)
		}
		re, err := regexp.Compile(`(?i)` + strings.TrimSpace(pattern))
		if err != nil {
			return nil, fmt.Errorf("words.txt: %w", err)
		}
		habits = append(habits, habit{re, instead})
	}
	return habits, nil
}

func (h habit) find(line string) (words []string) {
	for _, match := range h.pattern.FindAllStringSubmatch(line, -1) {
		if word := match[len(match)-1]; word != "" {
			words = append(words, strings.TrimSpace(word))
		}
	}
	return words
}
