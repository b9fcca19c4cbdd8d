package decide

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// after returns the facts of a host after some events. The system N has the config identity "N.drv".
//
//	N, N:VERDICT   a deploy           <N, <N:VERDICT   a rollback            =N   a switch by another tool
//	keys:VERDICT   a deploy of keys   reboot:VERDICT   a reboot              other words: see below
func after(events string) Facts {
	f := Facts{Asked: true}
	set := map[string]func(){
		"silent":  func() { f.Observed = tfhosts.Observed{Status: tfhosts.Unreachable, NoAnswer: true} },
		"refuses": func() { f.Observed = tfhosts.Observed{Status: tfhosts.AuthFailed} },
		"backup":  func() { f.FailedUnits = []string{"backup.service"} },
		"broken": func() {
			f.FailedUnits = []string{"app.service"}
			f.BrokenUnits = f.FailedUnits
		},
		"script":    func() { f.ScriptFailed = true },
		"loader":    func() { f.Default = "0" },
		"profile":   func() { f.Profile = "0" },
		"tolerated": func() { f.History[len(f.History)-1].Tolerated = true },
		"unchecked": func() { f.Unchecked = true },
		"running":   func() { f.Running = "0" },
		"trial":     func() { f.OnTrial = true },
		"record":    func() { f.OpenRecord = true },
		"booted":    func() { f.BootedAt = time.Unix(1, 0) },
		"kernel": func() {
			f.NeedsReboot = true
			f.RebootFor = []string{"kernel"}
		},
		"newkey":    func() { f.Keys = []tfhosts.KeyChange{{Change: tfhosts.KeyContent}} },
		"lostkey":   func() { f.Keys = []tfhosts.KeyChange{{Change: tfhosts.KeyMissing}} },
		"addedkey":  func() { f.Keys = []tfhosts.KeyChange{{Name: "added", Change: tfhosts.KeyMissing}} },
		"unreadkey": func() { f.Keys = []tfhosts.KeyChange{{Change: tfhosts.KeyUnchecked}} },
	}
	for event := range strings.FieldsSeq(events) {
		if do := set[event]; do != nil {
			do()
			continue
		}
		what, verdict, hasVerdict := strings.Cut(event, ":")
		e := tfhosts.HistoryEntry{Before: f.Running, System: strings.TrimLeft(what, "<="), Kind: tfhosts.EntryDeploy, Verdict: tfhosts.Deployed}
		e.Keys = []string{"/k"}
		if hasVerdict {
			e.Verdict = tfhosts.Status(verdict)
		}
		switch {
		case what[0] == '<':
			e.Kind = tfhosts.EntryRollback
		case what[0] >= 'a':
			e.Kind = tfhosts.EntryKind(what)
			e.System = f.Running
		default:
			e.Identity = e.System + ".drv"
		}
		if !e.Undone() {
			f.Profile = e.System
		}
		if !e.Undone() && e.Verdict != tfhosts.RebootPending {
			f.Running = e.System
		}
		if what[0] != '=' {
			f.History = append(f.History, e)
		}
	}
	return f
}

// summary returns the condition of a decision, and a word for each other result.
func summary(d Decision) string {
	words := []string{string(d.Condition), string(d.Action)}
	if d.Again != "" {
		words = append(words, "again:"+d.Again)
	}
	flags := map[string]bool{
		"blocks": d.Blocks != "", "first": d.GoesFirst != nil, "paused": d.Paused, "other": d.RunsOther, "reboots": d.Reboot != "", "release": d.IsRelease, "warns": d.Warning != "",
	}
	for _, flag := range tfhosts.SortedNames(flags) {
		if flags[flag] {
			words = append(words, flag)
		}
	}
	return strings.Join(strings.Fields(strings.Join(words, " ")), " ")
}

// decision judges a node whose setup wants a system. state is "" for a new node, "?" for a state that cannot be read, and ends with "!" for a taint.
func decision(system, state, events, flags string) Decision {
	has := func(flag string) bool { return slices.Contains(strings.Fields(flags), flag) }
	wanted := Wanted{Identity: system + ".drv", System: system, Keys: map[string]tfhosts.Key{"": {Path: "/k"}, "added": {Path: "/added"}}}
	wanted.Settings = tfhosts.NodeSettings{Reboot: has("reboot"), RebootIfNeeded: new(has("ifneeded"))}
	if has("unevaluated") {
		wanted = Wanted{}
	}
	if has("boot") {
		wanted.Settings.Goal = "boot"
	}
	if has("warn") {
		wanted.Settings.OnDegraded = "warn"
	}
	stored := Stored{Unknown: state == "?"}
	if old, isTainted := strings.CutSuffix(state, "!"); old != "" && !stored.Unknown {
		stored = Stored{Exists: true, Tainted: isTainted, HasFailed: has("failed"), Identity: old + ".drv", System: old}
	}
	facts := after(events)
	if has("nopaths") || !facts.NeedsPaths(stored) {
		wanted.System = ""
		stored.System = ""
	}
	request := Request{
		Planned: state != system && !stored.Unknown, Redeploy: has("redeploy"), RedeployDrifted: has("drifted"),
		MayBeOff: has("optional"), SkipUnreachable: has("skip"), NewMachine: has("machine"),
	}
	request.Planned = request.Planned || Host(wanted, stored, facts, Request{}).IsDue
	unplanned := request
	unplanned.Planned = false
	if has("unplanned") || Host(wanted, stored, facts, unplanned).Action == Skip {
		request.Planned = false // package selection leaves it out of the plan
	}
	return Host(wanted, stored, facts, request)
}

func TestHost(t *testing.T) {
	for _, row := range []struct{ name, wanted, stored, events, flags, want string }{
		{"unchanged", "1", "1", "1", "", "ok"},
		{"new", "1", "", "=0", "", "pending deploy release"},
		{"changed", "2", "1", "1", "", "pending deploy release"},
		{"named", "1", "1", "1", "redeploy", "ok deploy again:requested"},
		{"tainted by hand", "1", "1!", "1", "", "tainted deploy again:tainted"},
		{"no state", "1", "?", "1", "", "unknown warns"},
		{"only the history knows the system", "1", "1", "1", "nopaths", "ok"},
		{"nobody knows the system", "1", "1", "=1", "nopaths", "unknown warns"},

		{"switched by hand", "1", "1", "1 =0", "", "drifted blocks other warns"},
		{"switched by hand, and repaired", "1", "1", "1 =0", "drifted", "drifted deploy again:drifted release"},
		{"deployed without the state", "2", "1", "1 2", "", "pending deploy"},
		{"another profile", "1", "1", "1 profile", "", "drifted"},
		{"another boot default", "1", "1", "1 loader", "", "drifted"},
		{"failed activation script", "1", "1", "1 script", "drifted", "drifted deploy again:drifted"},
		{"waits for its boot", "2", "2", "1 2:reboot_pending", "drifted", "reboot_pending"},
		{"has booted the old system", "2", "2", "1 2:reboot_pending booted", "", "drifted blocks other warns"},
		{"in a trial boot", "1", "1", "1 =2 trial", "", "on_trial warns"},
		{"with an open record", "1", "1", "1 record", "", "ok warns"},

		{"failed in the copy", "2", "2!", "1", "", "tainted deploy again:tainted release"},
		{"rolled back by its guard", "2", "2!", "1 2:rolled_back", "", "failed deploy again:failed first release"},
		{"interrupted", "2", "2!", "1 2:", "", "failed deploy again:interrupted first"},
		{"degraded", "2", "2!", "1 2:degraded broken", "", "degraded deploy again:failed first"},
		{"the failed release was reverted", "1", "2!", "1 2:rolled_back", "", "failed deploy again:failed first"},
		{"broken without a taint", "2", "2", "1 2:degraded broken", "", "degraded deploy again:failed first"},
		{"rolled back by its guard, and untainted", "2", "2", "1 2:rolled_back", "nopaths", "failed deploy again:failed first release"},
		{"broken, and the next system is only staged", "3", "2", "1 2:degraded broken", "boot", "degraded deploy again:failed blocks first release warns"},
		{"broken, and the next system is booted", "3", "2", "1 2:degraded broken", "boot ifneeded", "degraded deploy again:failed first reboots release"},
		{"broken, and tolerated by the setup", "2", "2", "1 2:degraded tolerated 2:unchanged broken", "warn", "degraded"},
		{"broken, and tolerated", "2", "2", "1 2:degraded tolerated broken", "", "degraded"},
		{"a backup has failed", "1", "1", "1 backup", "drifted", "degraded"},
		{"an old failure hides no failed deploy", "2", "2!", "1 2:rolled_back backup", "", "failed deploy again:failed first release"},
		{"an unknown verdict", "2", "2", "1 2:soft_rebooted", "", "ok"},
		{"an unknown kind", "1", "1", "1 kexec:degraded", "", "ok"},
		{"a colleague has repaired it", "3", "3", "1 2:degraded 3", "", "ok"},

		{"paused", "2", "2", "1 2 <1", "drifted", "restored deploy again:restored paused release"},
		{"paused and tainted", "2", "2!", "1 2:degraded <1", "", "restored deploy again:restored first paused release"},
		{"paused after a killed job", "2", "1", "1 2 <1", "", "restored deploy again:restored paused release"},
		{"paused for an empty state", "2", "", "1 2 <1", "", "restored deploy again:restored paused release"},
		{"paused after another tool's deploy", "2", "", "=1 =2 <1", "", "restored deploy again:restored paused release"},
		{"paused although the old system is degraded", "2", "2", "1 2 <1:degraded", "", "restored deploy again:restored first paused release"},
		{"paused until its boot", "2", "2", "1 2 <1:reboot_pending", "", "restored deploy again:restored paused release"},
		{"paused after a reboot and new keys", "2", "2", "1 2 <1 reboot keys", "", "restored deploy again:restored paused release"},
		{"paused two generations back", "3", "3", "1 2 3 <2 <1", "", "restored deploy again:restored paused release"},
		{"paused against a fix that failed before", "3", "3!", "1 2 3:rolled_back <1", "", "restored deploy again:restored first paused release"},
		{"still paused after a fix has failed", "2", "3!", "1 2 <1 3:rolled_back", "", "restored deploy again:restored first paused release"},
		{"paused, with a new key", "2", "2", "1 2 <1 newkey", "", "restored deploy again:restored paused release"},
		{"a new system does not end the pause", "3", "2", "1 2 <1", "", "restored deploy again:restored paused release"},
		{"a revert ends the pause", "1", "2", "1 2 <1", "", "restored deploy again:restored"},
		{"--redeploy does not end the pause", "2", "2", "1 2 <1", "redeploy", "restored deploy again:restored paused release"},
		{"a new machine ends the pause", "2", "2!", "1 2 <1", "machine", "tainted deploy again:tainted release"},
		{"a second rollback ends the pause", "2", "2", "1 2 <1 <2", "", "ok deploy again:restored"},
		{"a switch by hand ends the pause", "2", "2", "1 2 <1 =0", "", "drifted blocks other warns"},
		{"a failed rollback pauses nothing", "2", "2", "1 2 <1:rolled_back", "", "ok"},

		{"a new key", "1", "1", "1 newkey", "", "pending keys release"},
		{"a lost key", "1", "1", "1 lostkey", "drifted", "drifted keys"},
		{"one more key", "1", "1", "1 addedkey", "", "drifted keys release"},
		{"a key that cannot be read", "1", "1", "1 unreadkey", "", "unknown keys release"},
		{"a bad key that has stayed", "1", "1", "1 keys:degraded broken", "", "degraded keys first"},
		{"a bad key that was repaired", "1", "1", "1 keys:degraded keys", "", "ok"},

		{"down", "1", "1", "silent", "", "unreachable blocks warns"},
		{"down and changed", "2", "1", "silent", "", "unreachable deploy release"},
		{"down and skipped", "2", "1", "silent", "skip", "unreachable skip"},
		{"off", "2", "1", "silent", "optional", "off skip"},
		{"optional, but refuses the login", "2", "1", "refuses", "optional skip", "unreachable deploy release"},
		{"off, but gets a new machine", "2", "1", "silent", "optional skip machine", "unreachable deploy release"},

		{"needs no reboot", "1", "1", "1", "ifneeded", "ok"},
		{"needs a reboot", "1", "1", "1 kernel", "ifneeded", "reboot_pending reboots"},
		{"may need a reboot", "1", "1", "silent", "ifneeded", "unreachable blocks reboots warns"},
		{"a reboot would not help", "1", "1", "1 =0", "reboot", "drifted blocks other warns"},
		{"did not boot", "1", "1!", "1 reboot:rolled_back =0", "", "failed deploy again:failed first release warns"},
	} {
		if got := summary(decision(row.wanted, row.stored, row.events, row.flags)); got != row.want {
			t.Errorf("%s: %q, want %q", row.name, got, row.want)
		}
	}
}

func TestDetailsOfAHost(t *testing.T) {
	for _, row := range []struct{ name, wanted, stored, events, flags, field, want string }{
		{"changed", "2", "1", "1 =0", "", "Deployed", "1"},
		{"tainted", "1", "1!", "1", "", "Pending", "1.drv"},
		{"no state", "1", "?", "1", "", "Pending", ""},
		{"an error", "1", "1!", "1", "", "HadError", "true"},
		{"a failure without a taint", "1", "1", "1:degraded", "", "HadError", "true"},
		{"OpenTofu replaces a tainted node itself", "1", "1!", "1:degraded", "", "IsDue", "false"},
		{"and creates a new one", "1", "", "1:degraded", "", "IsDue", "false"},
		{"the failed key was removed", "1", "1", "1 keys:degraded", "unevaluated", "IsDue", "true"},
		{"unchecked", "1", "1", "1 unchecked", "", "Condition", "failed"},
		{"a new node lacks its keys", "1", "", "=0 lostkey unreadkey", "", "Condition", "pending"},
		{"and has not drifted", "1", "", "=0 lostkey", "", "Drift", "[]"},
		{"a new node has no stored system", "1", "", "1 keys", "", "Deployed", ""},
		{"only Nix knows the system", "1", "1", "=1", "", "Deployed", "1"},
		{"the goal boot promises no running system", "1", "1", "1 running script", "boot", "Drift", "[]"},
		{"deployed again", "1", "1", "1 1", "", "RebootPending", "false"},
		{"staged and then activated", "2", "2", "1 2:reboot_pending =2", "", "RebootPending", "false"},
		{"staged and then replaced", "2", "2", "1 2:reboot_pending profile", "", "RebootPending", "false"},
		{"a new key with the same system", "1", "1!", "1 newkey", "", "IsRelease", "true"},
		{"a new machine with the same system", "1", "1!", "1", "machine", "IsRelease", "true"},

		{"it has vanished", "2", "2!", "silent", "failed", "Reason", "failed"},
		{"with an earlier release", "3", "2!", "silent", "failed", "Reason", "tainted"},
		{"but may be off", "2", "2!", "silent", "failed optional", "Reason", "tainted"},
		{"it is back and well", "2", "2!", "2", "failed", "Reason", "tainted"},

		{"failed, and not tried again", "1", "1", "1:degraded", "unplanned", "Blocks", "its last deploy or reboot has failed"},
		{"its units are tolerated", "1", "1", "1:degraded broken", "unplanned warn", "Blocks", "its last deploy or reboot has failed"},
		{"it gets a reboot", "1", "1", "1:degraded", "unplanned reboot", "BlocksAll", "false"},
		{"it was undone", "1", "1", "1 2:rolled_back", "unplanned", "BlocksAll", "false"},
		{"but the state has that release", "2", "2", "1 2:rolled_back newkey", "unplanned", "BlocksAll", "true"},
		{"its reboot was undone", "1", "1", "1 reboot:rolled_back", "unplanned", "BlocksAll", "true"},
		{"it was only switched", "1", "1", "1 =0", "", "BlocksAll", "false"},
		{"staged on a host that is well", "2", "1", "1 tolerated broken", "boot", "Blocks", ""},
		{"keys are never only staged", "1", "1", "1 keys:degraded broken", "boot", "Blocks", ""},

		{"its reboot has stayed", "1", "1", "1 reboot:degraded", "", "Warning", ""},
		{"another system did not boot", "2", "1", "1 reboot:rolled_back", "", "Warning", ""},
		{"it reboots again", "1", "1", "1 reboot:rolled_back", "unplanned reboot", "Warning", ""},
		{"it runs no NixOS", "1", "?", "", "", "Warning", ""},
	} {
		d := decision(row.wanted, row.stored, row.events, row.flags)
		if got := fmt.Sprint(reflect.ValueOf(d).FieldByName(row.field)); got != row.want {
			t.Errorf("%s: %s is %q, want %q", row.name, row.field, got, row.want)
		}
	}
	if d := Host(Wanted{}, Stored{Exists: true, System: "1"}, Facts{}, Request{}); d.Drift != nil {
		t.Errorf("a host that was not asked has drifted: %s", d.Drift)
	}
}

func TestTargetOfARollback(t *testing.T) {
	for events, want := range map[string]string{
		"1 2": "1", "1 2 keys 3:rolled_back": "1", "1 2:reboot_pending": "1", "1 2 <1": "2", "1 2:degraded <1": "2 is bad", "1 2:recovered 3": "2", "1 2 =3": "", "=1": "",
	} {
		facts := after(events)
		got := SystemBefore(facts.Observed)
		if IsBadSystem(facts.History, got) {
			got += " is bad"
		}
		if got != want {
			t.Errorf("after %s: %q, want %q", events, got, want)
		}
	}
}
