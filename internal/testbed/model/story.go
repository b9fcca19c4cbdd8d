package model

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Stories tests each story on a new fleet with some nodes. Its steps are on their own lines, or separated by semicolons. A step is an event of
// Fleet.Do, or a command with its exit code and its Result.Order:
//
//	add web* nginx-bad; apply => 6 web1
//	apply max-failures=1 on=web* => 6 web1 | web2
//	undo before=1 => 0 web1 web2
//
// before counts the commands of the story. A command without a result must succeed.
func Stories(t *testing.T, names string, stories map[string]string) {
	t.Helper()
	for name, story := range stories {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { New(strings.Fields(names)...).play(t, story) })
		})
	}
}

func (f *Fleet) play(t *testing.T, story string) {
	t.Helper()
	var runs []string
	for step := range strings.SplitSeq(strings.ReplaceAll(strings.TrimSpace(story), "\n", ";"), ";") {
		command, want, hasResult := strings.Cut(step, " => ")
		words := strings.Fields(command)
		if !slices.Contains([]string{"apply", "reboot", "undo"}, words[0]) {
			f.Do(command)
			continue
		}
		result := f.command(t.Context(), words, runs)
		runs = append(runs, result.Report.Run)
		got := strings.TrimSpace(fmt.Sprint(tfhosts.ExitCodeOf(result.Err), " ", result.Order))
		if hasResult && got != want || !hasResult && result.Err != nil {
			t.Fatalf("command %d, %q: got %q, want %q (%v)", len(runs), words, got, want, result.Err)
		}
	}
}

func (f *Fleet) command(ctx context.Context, words, runs []string) Result {
	var flags Flags
	flags.Verb = words[0]
	before := ""
	for _, word := range words[1:] {
		name, value, _ := strings.Cut(word, "=")
		number, _ := strconv.Atoi(value)
		map[string]func(){
			"allow":            func() { flags.Allow = []string{value} },
			"batch-size":       func() { flags.Policy.Rollout.BatchSize = tfhosts.Amount(value) },
			"before":           func() { before = runs[number-1] },
			"local":            func() { flags.Policy.Local = value },
			"max-failures":     func() { flags.Policy.Rollout.MaxFailures = tfhosts.Amount(value) },
			"new":              func() { flags.Policy.Bare = f.Setup.Selected([]string{value}) },
			"no-refresh":       func() { flags.SkipRefresh = true },
			"on":               func() { flags.On = []string{value} },
			"on-failed":        func() { flags.OnFailed = true },
			"parallelism":      func() { flags.Policy.RebootsAtOnce = number },
			"redeploy":         func() { flags.Redeploy = []string{value} },
			"server":           func() { flags.Policy.Server = value },
			"skip-unreachable": func() { flags.SkipUnreachable = true },
			"wave":             func() { flags.Policy.Waves = append(flags.Policy.Waves, []string{value}) },
		}[name]()
	}
	if flags.Verb == "undo" {
		return f.Undo(ctx, before, flags.On...)
	}
	return f.Run(ctx, flags)
}

// Do lets an event happen, which is "WHAT SELECTOR [WORD]". It panics for an unknown one.
func (f *Fleet) Do(event string) {
	words := append(strings.Fields(event), "")
	word := words[2]
	if slices.Contains([]string{"add", "revert", "key"}, words[0]) {
		f.edits++
	}
	for _, name := range f.Setup.Selected(words[1:2]) {
		node := f.Setup.Nodes[name]
		h := f.Hosts[name]
		map[string]func(){
			// In the setup and the state.
			"add":        func() { node.ConfigIdentity += " " + word },
			"revert":     func() { node.ConfigIdentity = strings.Replace(node.ConfigIdentity, " "+word, "", 1) },
			"optional":   func() { node.Optional = true },
			"bootloader": func() { node.Runner.InstallBootloader = true },
			"untaint":    func() { f.State[name] = Instance{System: f.State[name].System} },
			"key": func() {
				node.Keys = map[string]tfhosts.Key{"token": {Path: keyPath}}
				f.Keys[name] = word
			},
			// On the host.
			"down":      func() { h.IsDown = true },
			"up":        func() { h.IsDown = false },
			"late":      func() { h.IsLate = true },
			"flaky":     func() { h.IsFlaky = true },
			"refuse":    func() { h.Refuses = true },
			"unhealthy": func() { h.HasOldFailure = true },
			"switch":    func() { h.System = word },
			"kernel":    func() { h.Kernel = word },
			"losekey":   func() { h.Key = "" },
			"verdict":   func() { h.History[len(h.History)-1].Verdict = tfhosts.Status(word) },
			"kind":      func() { h.History[len(h.History)-1].Kind = tfhosts.EntryKind(word) },
		}[words[0]]()
		f.Setup.Nodes[name] = node
	}
}
