package rollout_test

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/model"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

var incidents = flag.Uint64("incidents", 2000, "the number of random incidents")

// incident is a bad release on a random fleet, and what its operators do about it.
type incident struct {
	*rand.Rand
	t     *testing.T
	fleet *model.Fleet
	names []string
	// failed has each node that has failed so far.
	failed map[string]bool
	story  []string
}

func (in *incident) oneOf(words ...string) string { return words[in.IntN(len(words))] }

func (in *incident) somePart() string { return in.oneOf("*", "a*", "b*", "c*", in.oneOf(in.names...)) }

func (in *incident) do(words ...string) {
	event := strings.Join(words, " ")
	in.story = append(in.story, event)
	in.fleet.Do(event)
}

func (in *incident) fatalf(format string, args ...any) {
	in.t.Helper()
	in.t.Fatalf("%s\nnodes: %s\n%s", fmt.Sprintf(format, args...), in.names, strings.Join(in.story, "\n"))
}

// apply runs an apply. how can be "resume", "interrupted", or "killed", which also stores no state.
func (in *incident) apply(how string) model.Result {
	var flags model.Flags
	limit := time.Hour
	switch how {
	case "resume":
		flags.Allow = []string{"resume"}
	case "interrupted", "killed":
		limit = time.Duration(1500+1000*in.IntN(3)) * time.Millisecond
	}
	ctx, cancel := context.WithTimeout(in.t.Context(), limit)
	defer cancel()
	stored := maps.Clone(in.fleet.State)
	result := in.fleet.Run(ctx, flags)
	if how == "killed" {
		in.fleet.State = stored
	}
	in.story = append(in.story, fmt.Sprintf("apply %s => %d %s", how, tfhosts.ExitCodeOf(result.Err), result.Order))

	earlier := len(in.failed)
	for name, v := range result.Report.Nodes() {
		if v.IsFailure() {
			in.failed[name] = true
		}
	}
	if earlier > 0 && len(in.failed) > earlier {
		in.fatalf("a later try has broken a further node")
	}
	return result
}

// begin creates the fleet, with its keys, dead hosts and old failures.
func (in *incident) begin() {
	roles := 1 + in.IntN(4)
	for i := range 2 + in.IntN(1+in.IntN(29)) {
		in.names = append(in.names, fmt.Sprintf("%c%d", 'a'+i%roles, i))
	}
	in.fleet = model.New(in.names...)
	if in.IntN(3) == 0 {
		in.do("key", in.somePart(), "first")
		in.apply("")
	}
	for range in.IntN(4) {
		in.do(in.oneOf("down", "unhealthy", "refuse"), in.oneOf(in.names...))
	}
}

func (in *incident) live() {
	in.begin()
	good := in.systems()
	kind := in.oneOf("add", "add", "key")
	part := in.oneOf("*", "a*")
	bad := "release" + in.oneOf(model.BreaksUnit, model.LocksOut)
	in.do(kind, part, bad)
	in.do("add", in.somePart(), "harmless")
	first := in.apply(in.oneOf("", "", "interrupted", "killed"))

	hasFailedAtOnce := len(in.failed) > 0
	isPaused := false
	for i := range in.IntN(4) {
		switch in.oneOf("retry", "commit", "undo", "outage") {
		case "commit":
			in.do("add", in.somePart(), fmt.Sprint("unrelated", i))
		case "outage":
			if name := in.oneOf(in.names...); !in.failed[name] && !isPaused { // only its history knows about that
				in.do(in.oneOf("down", "up"), name)
			}
		case "undo":
			undone := in.fleet.Undo(in.t.Context(), first.Report.Run).Order
			in.story = append(in.story, "undo => "+undone)
			if undone != "" && in.apply("").Order != "" {
				in.fatalf("the rollback has not paused the deploys")
			}
			isPaused = isPaused || undone != ""
		}
		in.apply(in.oneOf("", "resume", "interrupted", "killed"))
	}

	if hasFailedAtOnce && in.IntN(3) == 0 {
		in.wantUndo(good)
		isPaused = true
	}
	if kind == "key" {
		in.do("key", part, "good")
	} else {
		in.do("revert", part, bad)
	}
	if in.IntN(2) == 0 {
		in.do("add", part, "fix")
	}
	if isPaused {
		in.apply("resume")
	} else {
		in.apply("")
	}
	in.wantRelease()
	in.do("add", in.somePart(), "later")
	in.apply("")
	in.wantRelease()
}

// liveWithFlakyHosts is a good release, and then one whose harm only a person sees. That one needs several tries, and is then undone.
func (in *incident) liveWithFlakyHosts() {
	in.begin()
	in.do("add", in.somePart(), "good")
	in.apply("")
	good := in.systems()

	in.do("add", "*", "slow")
	for range 1 + in.IntN(4) {
		clear(in.failed) // any node can be flaky
		in.do(in.oneOf("flaky", "flaky", "down", "up"), in.oneOf(in.names...))
		if in.apply(in.oneOf("", "", "interrupted", "killed")); len(in.failed) > 0 && in.IntN(2) == 0 {
			in.do("add", in.somePart(), "fix")
		}
	}
	in.wantUndo(good)
}

func (in *incident) systems() map[string]string {
	all := map[string]string{}
	for name, h := range in.fleet.Hosts {
		all[name] = h.System
	}
	return all
}

// wantUndo ends all outages, and checks that "rollback --last" reaches the last good release.
func (in *incident) wantUndo(good map[string]string) {
	if maps.Equal(in.systems(), good) {
		return
	}
	for _, h := range in.fleet.Hosts {
		h.IsDown = false
		h.IsFlaky = false
	}
	if err := in.fleet.Undo(in.t.Context(), "").Err; !maps.Equal(in.systems(), good) {
		in.fatalf("after rollback --last (%v), the nodes run %q, want %q", err, in.systems(), good)
	}
}

func (in *incident) wantRelease() {
	for name, h := range in.fleet.Hosts {
		isLiving := !h.IsDown && !h.Refuses
		if isLiving && (h.System != in.fleet.Wanted(name) || h.Key != in.fleet.Keys[name]) {
			in.fatalf("a good release has not reached %s", name)
		}
	}
}

// No later try breaks a further node, and a good release reaches every living node without a flag, or with one resume after a rollback.
// "rollback --last" reaches the last good release. The fleets have pairs, nodes whose app fails already, outages and flaky hosts.
func TestRandomIncidents(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(1000)) // otherwise half of the time is garbage collection
	count := *incidents
	if hasRaceDetector() {
		count /= 50
	}
	byFailures := map[int]int{}
	for seed := range count {
		synctest.Test(t, func(t *testing.T) {
			in := &incident{Rand: rand.New(rand.NewPCG(seed, 0)), t: t, failed: map[string]bool{}}
			if seed%4 == 0 {
				in.liveWithFlakyHosts()
				return
			}
			in.live()
			if len(in.failed) > 3 {
				in.fatalf("%d nodes have failed", len(in.failed))
			}
			byFailures[len(in.failed)]++
		})
	}
	t.Log("incidents by the number of failed nodes:", byFailures)
}

func hasRaceDetector() bool {
	info, _ := debug.ReadBuildInfo()
	return slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}
