package tfhosts

import (
	"fmt"
	"strconv"
	"strings"
)

// Rollout describes how a change reaches its hosts. The names are Conn3x's. Empty fields are not set.
type Rollout struct {
	// Strategy is Lockstep or PerHost.
	Strategy string `json:"strategy,omitempty"`
	// BatchSize is how many hosts change at once. MaxFailures is how many may fail before the later batches are left out.
	BatchSize   Amount `json:"batch_size,omitempty"`
	MaxFailures Amount `json:"max_failures,omitempty"`
}

// The strategies of a circuit.
const (
	// Lockstep starts a step when the one before it has succeeded on all hosts (spec 000).
	Lockstep = "lockstep"
	// PerHost lets the other hosts finish when one fails.
	PerHost = "per_host"
)

// Amount is a number of hosts, such as "2", or a share of the hosts that change, such as "20%".
type Amount string

// Check returns an error unless a is a whole number or percentage of at least least.
func (a Amount) Check(least int) error {
	digits, isShare := strings.CutSuffix(string(a), "%")
	if n, err := strconv.ParseUint(digits, 10, 31); err != nil || int(n) < least || isShare && n > 100 {
		return fmt.Errorf("must be a number of hosts from %d, or a percentage from %d%% to 100%%", least, least)
	}
	return nil
}

// Of returns the amount for a total number of hosts, or 0 if it is not set. round is math.Ceil or math.Floor.
func (a Amount) Of(total int, round func(float64) float64) int {
	digits, isShare := strings.CutSuffix(string(a), "%")
	n, _ := strconv.Atoi(digits) // see Check
	if isShare {
		return int(round(float64(n*total) / 100))
	}
	return n
}
