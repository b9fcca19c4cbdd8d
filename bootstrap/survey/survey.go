// Package survey asks the hosts of nodes for their facts. It decides nothing.
//
// The state has what was deployed last, but only a host knows what it runs and who changed it. An apply asks the hosts while it evaluates and
// plans, and asks each of them once.
package survey

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
	"fediversity.eu/tf-hosts/runner/keys"
)

// How many seconds a host has for the login and for its answer, unless the setup has limits. A host that is down should not delay the others.
const (
	connectLimit = 5
	commandLimit = 15
)

// Observer reads from hosts and from the sources of keys.
type Observer interface {
	// Observe returns what a host runs, and how it differs from req.Keys. With req.OnlyKeys, it compares only those.
	Observe(ctx context.Context, req runner.Request) tfhosts.Observed
	// Running returns the system that a host runs, and its closure.
	Running(ctx context.Context, req runner.Request) (system string, closure []nix.Path, err error)
	// ReadKeys reads the keys of a node from their sources, each of them once in a run.
	ReadKeys(ctx context.Context, node nodes.Node) []tfhosts.KeyFile
}

// Survey has the answers of hosts. Call its methods from one goroutine, and Stop at the end.
type Survey struct {
	observer Observer
	events   tfhosts.Events

	asking    sync.WaitGroup
	cancels   []context.CancelFunc
	questions map[string]*Question
	keys      map[string]Keys
	// again has the questions of AskAgain, for which nobody waits before the turn of their node.
	again       map[string]*Question
	askingAgain sync.WaitGroup
	// state is the last argument of UseState, if hasState is set. It is nil for a new project.
	state    []byte
	hasState bool
}

// Question is the answer of a host that may not have arrived yet.
type Question struct {
	done   chan struct{}
	answer tfhosts.Observed
	// address is the one that was asked, and answeredAt the time of the answer.
	address    string
	answeredAt time.Time
}

func (q *Question) ask(ctx context.Context, observer Observer, req runner.Request) {
	q.answer = observer.Observe(ctx, req)
	q.address = req.Node.Host
	q.answeredAt = time.Now()
	close(q.done)
}

// Await waits for the answer. If ctx ends first, it returns the facts of a host that was not asked. It is safe for concurrent use.
func (q *Question) Await(ctx context.Context) decide.Facts {
	select {
	case <-q.done:
		return decide.Facts{Asked: true, Observed: q.answer}
	case <-ctx.Done():
		return decide.Facts{}
	}
}

// Keys are the keys of a node, and how its host differs from them.
type Keys struct {
	Files   []tfhosts.KeyFile
	Changes []tfhosts.KeyChange
}

// New returns a survey without answers. events may be nil.
func New(observer Observer, events tfhosts.Events) *Survey {
	return &Survey{observer: observer, events: events, questions: map[string]*Question{}, keys: map[string]Keys{}, again: map[string]*Question{}}
}

// Begin asks some hosts in the background, unless they were asked before. It leaves out the nodes without an address.
func (s *Survey) Begin(ctx context.Context, set nodes.Set) {
	s.asking.Wait()
	var requests []runner.Request
	var questions []*Question
	for _, name := range tfhosts.SortedNames(set) {
		req, err := set[name].Request()
		if err != nil || s.questions[name] != nil {
			continue
		}
		req.Settings.Limits.Connect = cmp.Or(req.Settings.Limits.Connect, connectLimit)
		req.Settings.Limits.Command = cmp.Or(req.Settings.Limits.Command, commandLimit)
		s.questions[name] = &Question{done: make(chan struct{})}
		requests = append(requests, req)
		questions = append(questions, s.questions[name])
	}
	ctx, cancel := context.WithCancel(ctx)
	s.cancels = append(s.cancels, cancel)
	s.asking.Go(func() {
		tfhosts.All(len(requests), func(i int) { questions[i].ask(ctx, s.observer, requests[i]) })
	})
}

// Ask asks those of some hosts that were not asked before, and waits for all answers. It fails only if ctx ends.
func (s *Survey) Ask(ctx context.Context, set nodes.Set) error {
	s.Begin(ctx, set)
	s.asking.Wait()
	return tfhosts.Interrupted(ctx, "while asking the hosts; nothing was changed")
}

// Question returns the question to the host of a node, or nil if it was not asked.
func (s *Survey) Question(node string) *Question { return s.questions[node] }

// Asked returns the sorted nodes whose hosts were asked.
func (s *Survey) Asked() []string { return tfhosts.SortedNames(s.questions) }

// Facts returns the answers about the host of a node. It waits for an answer that is on its way.
func (s *Survey) Facts(node string) (facts decide.Facts) {
	if q := s.questions[node]; q != nil {
		facts = q.Await(context.Background())
	}
	facts.Keys = s.keys[node].Changes
	return facts
}

// Histories returns the histories of the hosts that were asked, sorted by node.
func (s *Survey) Histories() (all []decide.History) {
	for _, name := range s.Asked() {
		all = append(all, decide.History{Host: name, Entries: s.Facts(name).History, IsNode: true})
	}
	return all
}

// Keys returns the keys of a node and how its host differs, if they were compared.
func (s *Survey) Keys(node string) (keys Keys, isCompared bool) {
	keys, isCompared = s.keys[node]
	return keys, isCompared
}

// Stop ends the questions that are still open.
func (s *Survey) Stop() {
	for _, cancel := range s.cancels {
		cancel()
	}
	s.asking.Wait()
	s.askingAgain.Wait()
}

// UseState notes the state that the answers belong to. If it has changed, another run has ended since the hosts were asked, so UseState drops
// their answers. The compared keys stay.
func (s *Survey) UseState(state []byte) {
	if s.hasState && !bytes.Equal(state, s.state) {
		s.asking.Wait()
		clear(s.questions)
	}
	s.state = state
	s.hasState = true
}

// CompareKeys compares the keys of some nodes with their hosts, unless it has done so before. It fails only if ctx ends.
func (s *Survey) CompareKeys(ctx context.Context, set nodes.Set) error {
	names := slices.DeleteFunc(tfhosts.SortedNames(set), func(name string) bool {
		_, isCompared := s.keys[name]
		return isCompared || len(set[name].Keys) == 0
	})
	if len(names) == 0 {
		return nil
	}
	files := s.readKeys(ctx, set, names)
	s.Begin(ctx, set.Only(names))
	s.events.Step("keys.compare", "comparing the keys of "+english.Plural(len(names), "node", ""))
	s.asking.Wait() // to use the same connections
	found := make([]Keys, len(names))
	tfhosts.All(len(names), func(i int) { found[i] = s.compare(ctx, set[names[i]], files[i]) })
	for i, name := range names {
		s.keys[name] = found[i]
	}
	return tfhosts.Interrupted(ctx, "while comparing the keys; nothing was changed")
}

func (s *Survey) readKeys(ctx context.Context, set nodes.Set, names []string) [][]tfhosts.KeyFile {
	files := make([][]tfhosts.KeyFile, len(names))
	tfhosts.All(len(names), func(i int) {
		if n := set[names[i]]; len(n.Keys) > 0 {
			files[i] = s.observer.ReadKeys(ctx, n)
		}
	})
	return files
}

// compare returns how the host of a node differs from its keys. If a source has failed, it does not connect.
func (s *Survey) compare(ctx context.Context, node nodes.Node, files []tfhosts.KeyFile) Keys {
	if unread := keys.Unread(files); len(unread) > 0 && !node.Settings.Allows(tfhosts.AllowUnreadKey) {
		return Keys{Files: files, Changes: unread}
	}
	req, err := node.Request()
	if facts := s.Facts(node.Name); facts.IsSilent {
		err = errors.New(facts.Error)
	}
	if err == nil {
		req.Keys = files
		req.OnlyKeys = true
		seen := s.observer.Observe(ctx, req)
		if seen.Status == "" {
			return Keys{Files: files, Changes: seen.Keys}
		}
		err = errors.New(seen.Error)
	}
	return Keys{Files: files, Changes: keys.Unchecked(files, err)}
}

// Inspect returns new facts about some nodes, with their keys. It is for verbs whose whole result they are, so a slow host gets as much
// time as in a deploy.
func (s *Survey) Inspect(ctx context.Context, set nodes.Set) map[string]decide.Facts {
	names := tfhosts.SortedNames(set)
	files := s.readKeys(ctx, set, names)
	seen := make([]tfhosts.Observed, len(names))
	tfhosts.All(len(names), func(i int) {
		req, err := set[names[i]].Request()
		if err != nil {
			seen[i] = tfhosts.Observed{Status: tfhosts.Unreachable, Error: err.Error()}
			return
		}
		req.Keys = files[i]
		seen[i] = s.observer.Observe(ctx, req)
	})
	facts := map[string]decide.Facts{}
	for i, name := range names {
		facts[name] = decide.Facts{Asked: true, Observed: seen[i]}
	}
	return facts
}

// closureLimit is how long a plan waits for all hosts to list their closures.
const closureLimit = 10 * time.Second

// Closures returns the closures that some hosts run, by node. It leaves out those that do not answer in time.
func (s *Survey) Closures(ctx context.Context, set nodes.Set) map[string][]nix.Path {
	s.events.Step("ask", "asking the hosts which systems they run")
	ctx, cancel := remote.WithLimit(ctx, closureLimit, context.DeadlineExceeded)
	defer cancel()
	names := tfhosts.SortedNames(set)
	found := make([][]nix.Path, len(names))
	tfhosts.All(len(names), func(i int) {
		req, err := set[names[i]].Request()
		if err == nil {
			_, found[i], err = s.observer.Running(ctx, req)
		}
		if err != nil && ctx.Err() == nil {
			s.events.WarnAbout(names[i], "cannot list the packages on the host: "+err.Error(), nil)
		}
	})
	closures := map[string][]nix.Path{}
	for i, name := range names {
		closures[name] = found[i]
	}
	return closures
}

// Empty returns a new survey with the same connections, and without answers or events.
func (s *Survey) Empty() *Survey { return New(s.observer, nil) }
