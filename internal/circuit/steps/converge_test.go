package steps

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// memory is a target in the memory of the test.
type memory struct {
	state   Reading
	applied []Action
	// lies makes apply change nothing, and report success. err makes it fail.
	lies bool
	err  error
	// after is called after each change.
	after func()
}

// step returns a step that wants these values of the target.
func (m *memory) step(name string, want Wanted) *Step {
	return &Step{Name: name, Type: &Type{
		Name: "memory " + name, Attributes: []Attribute{{Name: "mode", Type: String, same: canonical(fourDigits)}},
		subject: func(Values) string { return name },
		want: func(s *Step) (Wanted, error) {
			w := want
			w.Act = w.Act || s.Triggered
			return w, nil
		},
		observe: func([]*Step) query {
			return query{script: ":", read: func(string) ([]Reading, error) {
				r := m.state
				r.Values = maps.Clone(r.Values)
				return []Reading{r}, nil
			}}
		},
		apply: func(_ context.Context, _ *Host, _ *Step, _ Reading, plan Plan) (*Reading, error) {
			m.applied = append(m.applied, plan.Action)
			if m.err != nil || m.lies {
				return nil, m.err
			}
			values := maps.Clone(m.state.Values)
			if values == nil {
				values = Values{}
			}
			for _, d := range plan.Differences {
				values[d.Name] = d.Want
			}
			m.state = Reading{Exists: plan.Action != Delete, Values: values}
			if m.after != nil {
				m.after()
			}
			return nil, nil
		},
	}}
}

func TestPlan(t *testing.T) {
	mode := Wanted{Values: Values{"mode": "0640"}}
	tests := []struct {
		name    string
		want    Wanted
		reading Reading
		plan    Plan
		err     error
	}{
		{name: "missing and wanted", want: mode, plan: Plan{Action: Create, Differences: []Difference{{"mode", "0640", nil}}}},
		{name: "missing and not wanted", want: Wanted{Absent: true}, plan: Plan{Action: None}},
		{name: "there and not wanted", want: Wanted{Absent: true}, reading: Reading{Exists: true}, plan: Plan{Action: Delete}},
		{
			name: "other attributes do not count", want: mode,
			reading: Reading{Exists: true, Values: Values{"mode": "0640", "group": "adm"}}, plan: Plan{Action: None},
		},
		{
			name: "an empty value is not a missing one", want: Wanted{Values: Values{"owner": nil}},
			reading: Reading{Exists: true, Values: Values{"owner": ""}}, plan: Plan{Action: Update, Differences: []Difference{{"owner", nil, ""}}},
		},
		{
			name: "an attribute that cannot be read", want: mode,
			reading: Reading{Exists: true}, plan: Plan{Action: None, Unobservable: []string{"mode"}},
		},
		{
			name: "an attribute that cannot be changed", want: mode, reading: Reading{Exists: true, Fixed: map[string]string{"mode": "0600"}},
			plan: Plan{Action: Update, Differences: []Difference{{"mode", "0640", "0600"}}}, err: ErrFixed,
		},
		{
			name: "an attribute that cannot be changed, and is as wanted", want: mode,
			reading: Reading{Exists: true, Fixed: map[string]string{"mode": "0640"}}, plan: Plan{Action: None},
		},
		{
			name: "an action that the type does not have", want: Wanted{Impossible: map[Action]string{Create: "install it"}},
			plan: Plan{Action: Create}, err: ErrImpossible,
		},
		{name: "something else is there", want: Wanted{}, reading: Reading{Obstacle: "a device"}, plan: Plan{Action: Create}, err: ErrObstacle},
		{name: "something else is there, and nothing is wanted", want: Wanted{Absent: true}, reading: Reading{Obstacle: "a device"}, plan: Plan{Action: None}, err: ErrObstacle},
		{name: "nothing differs, and a trigger changed", want: Wanted{Act: true}, reading: Reading{Exists: true}, plan: Plan{Action: Update}},
	}
	for _, tt := range tests {
		got, err := new(memory).step("x", tt.want).Plan(tt.want, tt.reading)
		if diff := cmp.Diff(tt.plan, got); diff != "" || !errors.Is(err, tt.err) {
			t.Errorf("%s: error %v, want %v; plan (-want +got):\n%s", tt.name, err, tt.err, diff)
		}
	}
}

func TestDrift(t *testing.T) {
	want := Wanted{Values: Values{"mode": "0640", "owner": "root"}}
	for _, tt := range []struct {
		name    string
		reading Reading
		drift   []string
	}{
		{"an attribute differs", Reading{Exists: true, Values: Values{"mode": "0600", "owner": "root"}}, []string{"mode"}},
		{"as wanted", Reading{Exists: true, Values: want.Values}, nil},
		{"missing", Reading{}, []string{exists}},
		{"something else is there", Reading{Obstacle: "a directory"}, []string{exists}},
		{"an attribute that cannot be changed differs", Reading{Exists: true, Values: want.Values, Fixed: map[string]string{"mode": "0600"}}, []string{"mode"}},
		{"cannot be read", Reading{Err: errAnswer}, nil},
	} {
		plan, _ := new(memory).step("x", want).Plan(want, tt.reading)
		if diff := cmp.Diff(tt.drift, plan.Drift()); diff != "" {
			t.Errorf("%s (-want +got):\n%s", tt.name, diff)
		}
	}
}

func TestWrittenForms(t *testing.T) {
	for _, tt := range []struct {
		name      string
		want, got any
		same      bool
	}{
		{"mode", "640", "0640", true},
		{"mode", "640", "0644", false},
		{"mode", Secret("640"), "0640", true},
		{"owner", "0", "root", true}, // by its ID
		{"owner", "root", "root", true},
		{"owner", "1", "root", false},
		{"owner", "", "root", false},
		{"mode", nil, "0", false},
	} {
		s := new(memory).step("x", Wanted{})
		differences, _ := s.diff(Values{tt.name: tt.want}, Reading{Exists: true, Values: Values{tt.name: tt.got}, Also: map[string]string{"owner": "0"}})
		if same := len(differences) == 0; same != tt.same {
			t.Errorf("%s %v and %v: same = %v, want %v", tt.name, tt.want, tt.got, same, tt.same)
		}
	}
}

func TestSecondConvergeDoesNothing(t *testing.T) {
	m, h := &memory{}, NewHost(Config{})
	s := m.step("x", Wanted{Values: Values{"mode": "0640"}})
	run(t, h, s, Changed)
	run(t, h, s, Converged)
	if diff := cmp.Diff([]Action{Create}, m.applied); diff != "" {
		t.Errorf("changes (-want +got):\n%s", diff)
	}
}

func TestConvergeReportsWhatDidNotHappen(t *testing.T) {
	h, want := NewHost(Config{}), Wanted{Values: Values{"mode": "0640"}}
	there := Reading{Exists: true, Values: Values{"mode": "0600"}}
	full := errors.New("disk full")
	for _, tt := range []struct {
		name  string
		m     *memory
		err   error
		tries int
	}{
		{"the value stays", &memory{state: there, lies: true}, ErrUnverified, 1},
		{"nothing is made", &memory{lies: true}, ErrUnverified, 1},
		{"the change fails", &memory{err: full}, full, 1},
		{"the value cannot be changed", &memory{state: Reading{Exists: true, Fixed: map[string]string{"mode": "0600"}}}, ErrFixed, 0},
	} {
		res := h.Converge(t.Context(), tt.m.step("x", want))
		if !errors.Is(res.Err, tt.err) || res.Outcome() != Failed || len(tt.m.applied) != tt.tries {
			t.Errorf("%s: %v after %d tries, want %v after %d", tt.name, res.Err, len(tt.m.applied), tt.err, tt.tries)
		}
	}
}

// A step has created its target, and the host does not answer any more. If the record of the absence went away, a removal of
// the step would leave the target on the host.
func TestLostReadingKeepsTheRecordOfTheAbsence(t *testing.T) {
	h, lost := privateHost(t), false
	h.cfg.Fault = func(op string) error {
		if lost && op == "observe" {
			return errors.New("no answer")
		}
		return nil
	}
	s := new(memory).step("x", Wanted{Values: Values{"mode": "0640"}})
	s.Key, s.Revision = "key", "0000000000000001"
	s.Type.apply = func(ctx context.Context, h *Host, s *Step, _ Reading, _ Plan) (*Reading, error) {
		_, err := h.change(ctx, s, "create", change{script: "record_absence\n"})
		lost = true
		return nil, err
	}
	fails(t, h, s, "no answer")
	res, err := h.run(t.Context(), script{text: "[ -e " + stateDir + "/backup/" + s.receiptKey() + ".none ]"})
	if err != nil || res.Code != 0 {
		t.Errorf("the record is gone (%v)", err)
	}
}

func TestTitle(t *testing.T) {
	for subject, want := range map[string]string{
		"file /srv/a:b":                       `file "/srv/a:b"`,
		"package package:nginx":               `package "nginx"`,
		"service_action service-action:nginx": `service_action "nginx"`,
		"wait_for wait-for":                   "wait_for",
	} {
		kind, subject, _ := strings.Cut(subject, " ")
		if got := (&Step{Type: &Type{Name: kind}, Name: subject}).Title(); got != want {
			t.Errorf("%s: %s, want %s", subject, got, want)
		}
	}
}
