package bootstrap

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// leaveOutUnreachable connects to the hosts of circuits, and leaves out the steps of those that do not answer.
// NixOS nodes always stay in the run, because a node that fails does not stop the others.
func (s *session) leaveOutUnreachable(ctx context.Context) error {
	if !s.SkipUnreachable {
		return nil
	}
	s.Steps.SkipUnreachable()
	_, planned, err := s.planQuietly(ctx, s.args.flags)
	if err != nil {
		return err
	}
	logins := map[string]any{}
	for _, c := range planned.Others {
		if key, block := loginOf(c); key != "" {
			logins[key] = block
		}
	}
	s.Events.Step("connect", "connecting to "+english.Plural(len(logins), "host of a circuit", "hosts of circuits"))
	var dead map[string]bool
	dead, s.skipped = connectAll(ctx, s.Steps, logins)
	for _, address := range tfhosts.SortedNames(s.skipped) {
		s.Events.Warn("skip", fmt.Sprintf("skipping host %s: %v", address, s.skipped[address]))
	}
	if err := tfhosts.Interrupted(ctx, "while connecting to the hosts; nothing was changed"); err != nil || len(dead) == 0 {
		return err
	}
	var targets []string
	for _, c := range planned.Others {
		if key, _ := loginOf(c); !dead[key] {
			targets = append(targets, c.Address)
		}
	}
	for _, name := range tfhosts.SortedNames(s.fleet.nodes) {
		targets = append(targets, tfhosts.NodeAddress(name))
	}
	for _, c := range planned.Nodes {
		if c.Leaves {
			targets = append(targets, tfhosts.NodeAddress(c.Name))
		}
	}
	if len(targets) == 0 {
		return tfhosts.WithExit(tfhosts.ExitNodesFailed, "see the warnings above for the reasons, and check the network of this machine", errors.New("no host of the circuits answers"))
	}
	list := s.tofu.File("targets")
	if err := os.WriteFile(list, []byte(strings.Join(targets, "\n")+"\n"), 0o600); err != nil {
		return fmt.Errorf("writing the list of targets: %w", err)
	}
	s.args.flags = append(s.args.flags, "-target-file="+list)
	return nil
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

// connectAll connects to hosts. It returns the keys of those that do not answer, and the errors by address.
func connectAll(ctx context.Context, hosts *provider.Hosts, logins map[string]any) (dead map[string]bool, failures map[string]error) {
	dead, failures = map[string]bool{}, map[string]error{}
	var mu sync.Mutex
	keys := tfhosts.SortedNames(logins)
	tfhosts.Each(len(keys), connectsAtOnce, func(i int) {
		address, err := hosts.Connect(ctx, logins[keys[i]])
		if err == nil || ctx.Err() != nil {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		dead[keys[i]], failures[address] = true, err
	})
	return dead, failures
}
