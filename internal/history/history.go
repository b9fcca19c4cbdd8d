// Package history has the format of the history that each host keeps, and finds out where a run comes from.
//
// A history is a file to which lines are appended. The first line with an ID begins an entry, and later ones change its
// verdict. A "-" stands for an empty word.
//
//	ID VERDICT SECONDS OLD-SYSTEM NEW-SYSTEM JSON
//	ID VERDICT
package history

import (
	_ "embed" // the script
	"encoding/json"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Functions are the shell functions add_history and print_history.
//
//go:embed history.sh
var Functions string

// Details returns the JSON of an entry: the fields that only the deployer knows.
func Details(e tfhosts.HistoryEntry) string {
	e = clean(e)
	e.Time, e.System, e.Before, e.Verdict = time.Time{}, "", "", ""
	text, _ := json.Marshal(e) // it has only strings and booleans
	return string(text)
}

// OfSystem returns the entries of a node in the output of print_history. Its steps write to the same file.
func OfSystem(output string) []tfhosts.HistoryEntry {
	return slices.DeleteFunc(Parse(output), isOfSteps)
}

// OfSteps returns the other entries.
func OfSteps(output string) []tfhosts.HistoryEntry {
	return slices.DeleteFunc(Parse(output), func(e tfhosts.HistoryEntry) bool { return !isOfSteps(e) })
}

func isOfSteps(e tfhosts.HistoryEntry) bool { return e.Is(tfhosts.EntrySteps) || e.System == "" }

// Parse returns the entries in the output of print_history, oldest first. It ignores all other lines, and leaves out
// lines and values that are not valid. It keeps the kinds and verdicts of later versions.
func Parse(output string) []tfhosts.HistoryEntry {
	var all []tfhosts.HistoryEntry
	index := map[string]int{}
	for line := range strings.Lines(output[max(0, len(output)-longestOutput):]) {
		words := strings.SplitN(strings.TrimSuffix(line, "\n"), " ", 7)
		if len(words) < 3 || words[0] != "history" {
			continue
		}
		e, complete := parseEntry(words[2:])
		if i, known := index[words[1]]; known && e.Verdict != "" {
			all[i].Verdict, all[i].Tolerated = e.Verdict, e.Tolerated
		} else if complete && !known {
			index[words[1]], all = len(all), append(all, e)
		}
	}
	for i, e := range all { // the script on the host has one word for every successful activation
		if e.Is(tfhosts.EntryRollback) && e.Verdict == tfhosts.Deployed {
			all[i].Verdict = tfhosts.Restored
		}
	}
	return all
}

// longestOutput is more than print_history prints, unless the host has replaced its programs.
const longestOutput = 1 << 20

// parseEntry reads the words after the ID. Unless they are complete, the entry has at most a verdict.
func parseEntry(words []string) (e tfhosts.HistoryEntry, complete bool) {
	if len(words) == 5 {
		seconds, err := strconv.ParseUint(words[1], 10, 36) // JSON has no years after 9999
		if complete = err == nil && json.Unmarshal([]byte(words[4]), &e) == nil; !complete {
			return tfhosts.HistoryEntry{}, false
		}
		e.Time, e.Before, e.System = time.Unix(int64(seconds), 0).UTC(), words[2], words[3]
	}
	e.Verdict = tfhosts.Status(words[0])
	return clean(e), complete
}

var (
	commitForm = regexp.MustCompile(`^([0-9a-f]{40}|[0-9a-f]{64})$`)
	wordForm   = regexp.MustCompile(`^\w{1,40}$`)
	linkForm   = regexp.MustCompile(`^https?://[!-~]{1,300}$`)
)

// clean returns an entry whose values are safe to print, and to pass to Git and Nix.
func clean(e tfhosts.HistoryEntry) tfhosts.HistoryEntry {
	e.Who, e.State, e.Link, e.Commit = oneLine(e.Who, 80), oneLine(e.State, 300), linkForm.FindString(e.Link), commitForm.FindString(e.Commit)
	if _, isID := tfhosts.TimeOfRun(e.Run); !isID {
		e.Run = ""
	}
	e.Also = oneLine(e.Also, 300)
	e.Group = oneLine(e.Group, 300)
	e.Tree = commitForm.FindString(e.Tree)
	e.Keys = slices.DeleteFunc(slices.Clone(e.Keys), func(p string) bool { return !strings.HasPrefix(p, "/") || p != oneLine(p, 300) })
	e.Version = oneLine(e.Version, 40)
	for _, path := range []*string{&e.System, &e.Before, &e.Identity} {
		if !nix.IsStorePath(*path) {
			*path = ""
		}
	}
	e.Kind = tfhosts.EntryKind(wordForm.FindString(string(e.Kind)))
	if e.Verdict == "-" {
		e.Verdict = ""
	} else if e.Verdict != "" && !wordForm.MatchString(string(e.Verdict)) {
		e.Verdict = "unknown"
	}
	return e
}

// oneLine returns the first characters of a text, without control characters.
func oneLine(text string, length int) string {
	runes := []rune(strings.Join(strings.Fields(tfhosts.Printable(text)), " "))
	return string(runes[:min(len(runes), length)])
}
