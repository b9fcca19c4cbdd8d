package bootstrap

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// withoutUnreachable connects to the hosts of some parts, and returns the parts whose logins work.
// NixOS nodes always stay in the run, because a node that fails does not stop the others.
func (s *session) withoutUnreachable(ctx context.Context, parts []*part) ([]*part, error) {
	logins, hosts := map[string]any{}, map[string]bool{}
	for _, p := range parts {
		for _, c := range p.instances {
			if key, block := loginOf(c); key != "" {
				logins[key], hosts[p.host] = block, true
			}
		}
	}
	s.Events.Step("connect", "connecting to "+english.Plural(len(hosts), "host of a circuit", "hosts of circuits"))
	started, keys := time.Now(), tfhosts.SortedNames(logins)
	addresses, errs := make([]string, len(keys)), make([]error, len(keys))
	tfhosts.Each(len(keys), connectsAtOnce, func(i int) { addresses[i], errs[i] = s.Steps.Connect(ctx, logins[keys[i]]) })
	if err := tfhosts.Interrupted(ctx, "while connecting to the hosts; nothing was changed"); err != nil {
		return nil, err
	}
	s.skipped = map[string]bool{}
	return slices.DeleteFunc(slices.Clone(parts), func(p *part) bool {
		return slices.ContainsFunc(p.instances, func(c tofu.Change) bool {
			key, _ := loginOf(c)
			i, connects := slices.BinarySearch(keys, key)
			if !connects || errs[i] == nil {
				return false
			}
			if !s.skipped[p.host] {
				s.Events.Warn("skip", fmt.Sprintf("skipping host %s (%s): %v", p.host, addresses[i], errs[i]))
				if s.Verb.Name == "apply" {
					s.addHostVerdict(p.host, tfhosts.Verdict{Status: tfhosts.Unreachable, Started: started, Ended: time.Now()})
				}
			}
			s.skipped[p.host] = true
			return true
		})
	}), nil
}

// loginOf returns the ssh block of a host step, and a key for its connection. The key is "" for other
// resources, if the login is only known after the apply, and if OpenTofu does not connect, as for a
// step that is only forgotten.
func loginOf(c tofu.Change) (key string, block any) {
	if !isStep(c) {
		return "", nil
	}
	values := c.After
	if values == nil {
		values = c.Before
		if onRemove, _ := values["on_remove"].(string); onRemove == "" || onRemove == "forget" {
			return "", nil
		}
	}
	ssh, _ := values["ssh"].(map[string]any)
	if host, _ := ssh["host"].(string); host == "" {
		return "", nil
	}
	text, err := json.Marshal(ssh)
	if err != nil {
		return "", nil
	}
	return string(text), ssh
}

// connectsAtOnce is the number of hosts to connect to at the same time.
const connectsAtOnce = 32
