package groups

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/tidwall/gjson"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// printResults prints the results of the groups: as one JSON document with a member for each group,
// as JSON objects with a member "group", or as lines that begin with "[GROUP] ".
func printResults(cfg *bootstrap.Config, groups []*group) (err error) {
	asJSON := bootstrap.IsFlagOn(cfg.Args, "json", false)
	switch verb := cfg.Verb.Name; {
	case verb == "apply" || verb == "state-pull" || asJSON && slices.Contains([]string{"output", "show", "validate"}, verb):
		results := map[string]json.RawMessage{}
		for _, g := range groups {
			if json.Valid(g.stdout.Bytes()) { // a group that failed has none
				results[g.name] = g.stdout.Bytes()
			}
		}
		if len(results) == 0 { // the display may fold it away, like the outputs of the groups
			err = cfg.Display.Outputs(cfg.Stdout, []byte("{}\n"))
		} else {
			err = tfhosts.WriteJSON(cfg.Stdout, results, "  ")
		}
	default:
		for _, g := range groups {
			out := lines.Prefix(cfg.Stdout, "["+g.name+"] ")
			if asJSON {
				out = lines.New(func(line []byte) error { return printObject(cfg, g.name, line) })
			}
			_, _ = out.Write(g.stdout.Bytes()) // Flush returns the error
			if err = out.Flush(); err != nil {
				break
			}
		}
	}
	if err != nil {
		return fmt.Errorf("printing the results: %w", err)
	}
	return nil
}

func printObject(cfg *bootstrap.Config, group string, line []byte) error {
	object := bytes.TrimSpace(line)
	if !gjson.ParseBytes(object).IsObject() {
		_, err := fmt.Fprintf(cfg.Stdout, "[%s] %s\n", group, object)
		return err
	}
	object, err := sjson.SetBytes(object, "group", group)
	if err == nil {
		_, err = cfg.Stdout.Write(append(object, '\n'))
	}
	return err
}

// printVerdicts prints one table for all groups, and the result of each group.
func printVerdicts(cfg *bootstrap.Config, groups []*group) error {
	if cfg.Verb.Name != "apply" && cfg.Verb.Name != "destroy" && cfg.Verb.Name != "reboot" {
		return nil
	}
	cfg.Events.Phase("verdict", "")
	all := map[string]tfhosts.Verdict{}
	for _, g := range groups {
		maps.Copy(all, g.verdicts)
	}
	if len(all) > 0 {
		if err := cfg.Display.Verdicts(cfg.Stderr, all, func(node string) string { return cfg.Setup.Nodes[node].Group }); err != nil {
			return err
		}
	}
	for _, g := range groups {
		cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Group: g.name, Op: "verdict", Message: g.summary()})
	}
	return nil
}

// summary returns the result of a group, as in "exit 6: 2 deployed, 1 unreachable".
func (g *group) summary() string {
	counts := map[tfhosts.Status]int{}
	for _, v := range g.verdicts {
		counts[v.Status]++
	}
	var parts []string
	for _, status := range tfhosts.Statuses() {
		if n := counts[status]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, status))
		}
	}
	switch {
	case !g.started:
		parts = []string{"not started"}
	case len(parts) == 0:
		parts = []string{"no node deployed"}
	}
	return fmt.Sprintf("exit %d: %s", tfhosts.ExitCodeOf(g.err), strings.Join(parts, ", "))
}

// groupError is an error of a group, whose name is in front of each line.
type groupError struct {
	group string
	err   error
}

func (e *groupError) Error() string {
	text := strings.Split(e.err.Error(), "\n")
	for i, line := range text {
		if line != "" { // an error may be an exit code alone
			text[i] = fmt.Sprintf("group %q: %s", e.group, line)
		}
	}
	return strings.Join(text, "\n")
}

func (e *groupError) Unwrap() error { return e.err }

// inGroup adds the group to an error, and to the commands in its hints.
func inGroup(group string, err error) error {
	if err == nil {
		return nil
	}
	for _, exit := range tfhosts.ExitErrors(err) {
		exit.Hint = exit.Hint.In(tfhosts.HintFlags{Group: group})
	}
	return &groupError{group, err}
}
