package bootstrap

import (
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// GoalHint returns the command that does what a goal of colmena or nixos-rebuild does, or nil if the word is not a goal.
// The command selects the same nodes as on, which are the values of --on.
func GoalHint(goal string, on []string) tfhosts.Hint {
	node := "NODE"
	selection := []string(nil)
	if selectors := strings.Join(on, ","); selectors != "" {
		selection = []string{"--on", selectors}
		if !strings.ContainsAny(selectors, ",@!*?[") {
			node = selectors
		}
	}
	advise := func(text, verb string, args ...string) tfhosts.Hint {
		return tfhosts.Advise(text, tfhosts.Cmd(verb, append(args, selection...)...))
	}
	switch goal {
	case "switch":
		return tfhosts.Advise("to activate the new systems now, apply with", tfhosts.Flag("--goal", goal))
	case "boot":
		return tfhosts.Advise("to activate the new systems at the next boot, apply with", tfhosts.Flag("--goal", goal))
	case "test":
		return tfhosts.Advise("to run the new system of a node until its next boot", tfhosts.Cmd("run", "--goal", goal, node))
	case "dry-activate", "push":
		return advise("to copy the new systems to their hosts, and list what would restart", "plan", "--what-restarts")
	case "build", "dry-build", "dry-run":
		return advise("to build the new systems", "plan", "--build")
	case "keys", "upload-keys":
		return advise("every apply uploads the keys, and deploys the systems that have changed", "apply", "--ask")
	}
	return nil
}
