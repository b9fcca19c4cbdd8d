package proposal

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Keys and reboots are not in the graph. A node that the plan deploys gets them with its system. The others get them after OpenTofu has applied
// their wave, and their resources stay as they are (spec 004, story 1).

// AddKeys adds a change for each key of a node with a decision, also for those that stay as they are.
func (p *Proposal) AddKeys(node string, files []tfhosts.KeyFile) {
	d := p.Decisions[node]
	for i, file := range files {
		c := Outside(Key, node, file.Name, actionOfKey(d, file.Name), "")
		if file.Err == nil { // 16 bits are enough to find a change, but not to check guesses
			fields := []string{node, file.Path, file.Owner, file.Group, file.Mode, file.When, string(file.Content)}
			sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", fields, file.Restart))
			c.Digest = fmt.Sprintf("%x", sum[:2])
			c.Content = fmt.Sprintf("%x %q", sha256.Sum256(file.Content), file.Restart)
		}
		c.WithSystem = d.Action == decide.Deploy
		if i == 0 {
			c.Lines = describeKeys(d, files)
		}
		p.Changes = append(p.Changes, c)
	}
}

// AddReboot adds the reboot of a node with a decision. mode is decide.RebootAlways or decide.RebootIfNeeded.
func (p *Proposal) AddReboot(node, mode string) {
	d := p.Decisions[node]
	c := Outside(Reboot, node, "", "update", mode)
	c.WithSystem = d.Action == decide.Deploy
	p.Changes = append(p.Changes, c)
}

func actionOfKey(d decide.Decision, key string) (action string) {
	if d.RetriesKeys {
		action = KeyUnchecked
	}
	for _, c := range d.Keys {
		switch {
		case c.Change == tfhosts.KeyUnchecked: // the other keys were not compared either
			action = KeyUnchecked
		case c.Name != key:
		case c.Change == tfhosts.KeyMissing:
			return KeyMissing
		default:
			return KeyDiffers
		}
	}
	return action
}

// describeKeys returns a line for each key that a plan changes, or could not check.
func describeKeys(d decide.Decision, files []tfhosts.KeyFile) (lines []string) {
	for i, c := range d.Keys {
		line := c.String()
		file := files[slices.IndexFunc(files, func(f tfhosts.KeyFile) bool { return f.Name == c.Name })]
		switch same := func(o tfhosts.KeyChange) bool { return o.Error == c.Error }; {
		case c.Error == "" && len(file.Restart) > 0:
			line += "; restarts " + strings.Join(file.Restart, ", ")
		case c.Error == "":
		case slices.ContainsFunc(d.Keys[:i], same): // such as a host that does not answer
			continue
		case slices.ContainsFunc(d.Keys[i+1:], same):
			line = "keys not checked: " + c.Error
		}
		lines = append(lines, tfhosts.Printable(line))
	}
	if len(lines) == 0 && d.RetriesKeys {
		return []string{"its keys are checked again, because the last apply failed"}
	}
	return lines
}
