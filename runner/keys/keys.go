// Package keys brings the secret files of a node to its host. Sources reads them on this machine, Compare asks
// the host which ones differ, and Stage hands them to the next activation. That activation runs keys.sh, which puts them in
// place and restores the old ones if the host rolls back.
//
// Keys are not part of the graph or the state. The host knows which keys it has, so all machines make the same plan.
package keys

import (
	"context"
	"crypto/sha256"
	_ "embed" // the scripts
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// Unread returns the keys whose sources have failed.
func Unread(files []tfhosts.KeyFile) (changes []tfhosts.KeyChange) {
	for _, f := range files {
		if f.Err != nil {
			changes = append(changes, tfhosts.KeyChange{Name: f.Name, Change: tfhosts.KeyUnchecked, Error: f.Err.Error()})
		}
	}
	return changes
}

// listTrials prints one line with the paths of the keys that an activation has changed and may still restore.
const listTrials = `for entry in "$TRIALS"*/before.* "$TRIALS"*/after.*; do
	[ ! -f "$entry" ] || { IFS='|' read -r _ _ _ _ path <"$entry" && printf '\t%s\t' "$path"; }
done
echo
`

// Compare returns how the keys on a host differ from h.Keys. It changes nothing, and sends no key.
func Compare(ctx context.Context, h *host.Host) (changes []tfhosts.KeyChange, err error) {
	if len(h.Keys) == 0 {
		return nil, nil
	}
	var paths []string
	for _, f := range h.Keys {
		paths = append(paths, f.Path)
	}
	script, parse := steps.ReadFiles(paths)
	err = h.Step(ctx, "keys.compare", h.Limits.Command, func(ctx context.Context) error {
		answer, err := h.Ask(ctx, system.RecordFunctions+listTrials+script, nil)
		if err != nil {
			return err
		}
		onTrial, out, _ := strings.Cut(string(answer), "\n")
		readings, err := parse(out)
		if err != nil {
			return err
		}
		for i, f := range h.Keys {
			if f.Err != nil && h.Settings.Allows(tfhosts.AllowUnreadKey) && readings[i].Exists {
				continue
			}
			c := tfhosts.KeyChange{Name: f.Name}
			if c.Change, err = difference(f, readings[i]); err != nil {
				c.Error = err.Error()
			} else if c.Change == "" && strings.Contains(onTrial, "\t"+f.Path+"\t") {
				c.Change = tfhosts.KeyUnconfirmed
			}
			if c.Change != "" {
				changes = append(changes, c)
			}
		}
		return nil
	})
	return changes, err
}

// difference returns how a file on a host differs from a key, or "".
func difference(f tfhosts.KeyFile, r steps.Reading) (string, error) {
	is := func(attribute, want string) bool { return r.Values[attribute] == want || r.Also[attribute] == want }
	switch {
	case r.Err != nil:
		return tfhosts.KeyUnchecked, r.Err
	case r.Obstacle != "":
		return tfhosts.KeyUnchecked, fmt.Errorf("%s is %s", f.Path, r.Obstacle)
	case !r.Exists && !r.Link:
		return tfhosts.KeyMissing, nil
	case f.Err != nil:
		return tfhosts.KeyUnchecked, f.Err
	case !is("sha256", sum(f)):
		return tfhosts.KeyContent, nil
	case !is("owner", f.Owner) || !is("group", f.Group):
		return tfhosts.KeyOwner, nil
	case !is("mode", f.Mode):
		return tfhosts.KeyMode, nil
	}
	return "", nil
}

func sum(f tfhosts.KeyFile) string { return fmt.Sprintf("%x", sha256.Sum256(f.Content)) }

var (
	//go:embed keys.sh
	programBody string
	//go:embed stage.sh
	stageBody string
	//go:embed reach.sh
	reachScript string
)

// WarnOfClosedDirectories warns of each key that its owner cannot reach. That is not an error, because systemd may read the key as
// root, or give the service another group.
func WarnOfClosedDirectories(ctx context.Context, h *host.Host) {
	ctx, cancel := context.WithTimeout(ctx, h.Limits.Command)
	defer cancel()
	for _, f := range h.Keys {
		if f.Owner == "root" {
			continue
		}
		answer, err := h.Ask(ctx, reachScript, nil, f.Owner, f.Path)
		if err != nil {
			h.Warn("keys.compare", fmt.Sprintf("could not check whether %s can reach the key %s: %v", f.Owner, f.Path, err))
			return
		}
		group, dir, closed := strings.Cut(strings.TrimSpace(string(answer)), " ")
		if !closed {
			continue
		}
		advice := "choose another path"
		if group != "root" {
			advice = fmt.Sprintf("add the user to the group %.40q, or %s", group, advice)
		}
		h.Warn("keys.compare", fmt.Sprintf("the key %s belongs to %s, who cannot enter %.200q; %s", f.Path, f.Owner, dir, advice))
	}
}

// Stage copies keys into the memory of a host, for the activation with this record. It changes nothing else.
func Stage(ctx context.Context, h *host.Host, record string, files []tfhosts.KeyFile) error {
	var contents []byte
	var list strings.Builder
	for i, f := range files {
		fmt.Fprintf(&list, "%d|%s|%d|%d|%s|%s|%s|%s|%s|%s\n", i, f.When, len(contents), len(f.Content), sum(f),
			f.Mode, f.Owner, f.Group, strings.Join(f.Restart, " "), f.Path)
		contents = append(contents, f.Content...)
	}
	program := steps.FileFunctions() + steps.BootUnitFunctions + system.RecordFunctions + programBody
	return h.Step(ctx, "keys.stage", h.Limits.Copy, func(ctx context.Context) error {
		_, err := h.Ask(ctx, system.RecordFunctions+stageBody, contents, record, list.String(), program)
		return err
	})
}

// Unchecked returns the result for keys that could not be compared because of err.
func Unchecked(files []tfhosts.KeyFile, err error) (changes []tfhosts.KeyChange) {
	for _, file := range files {
		changes = append(changes, tfhosts.KeyChange{Name: file.Name, Change: tfhosts.KeyUnchecked, Error: err.Error()})
	}
	return changes
}
