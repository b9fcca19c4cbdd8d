package provider

import (
	"context"
	"reflect"
	"slices"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// History has the histories of the hosts of steps.
type History struct {
	conns      *Connections
	configured *configured
}

// All returns the histories of the hosts whose steps this run has read, by address, as they were before the run changed
// anything. It asks no host.
func (h *History) All() map[string][]tfhosts.HistoryEntry { return h.AllExcept(nil) }

// AllExcept is All without some endpoints.
func (h *History) AllExcept(endpoints map[string]bool) map[string][]tfhosts.HistoryEntry {
	all := map[string][]tfhosts.HistoryEntry{}
	for _, one := range h.conns.all() {
		if entries, known := one.History(); known && !endpoints[one.login.endpoint()] {
			all[one.login.address()] = merge(all[one.login.address()], entries)
		}
	}
	return all
}

// merge adds the history of another login. Each user who is not root has a separate one.
func merge(have, more []tfhosts.HistoryEntry) []tfhosts.HistoryEntry {
	if len(have) == 0 {
		return more
	}
	isKnown := func(e tfhosts.HistoryEntry) bool {
		return slices.ContainsFunc(have, func(known tfhosts.HistoryEntry) bool { return reflect.DeepEqual(known, e) })
	}
	all := slices.Concat(have, slices.DeleteFunc(slices.Clone(more), isKnown))
	if len(all) > len(have) {
		slices.SortStableFunc(all, func(a, b tfhosts.HistoryEntry) int { return a.Time.Compare(b.Time) })
	}
	return all
}

// ReadAll asks for the histories that Histories does not have yet, such as those of hosts whose steps are all new. It
// uses the logins of the configuration whose address is wanted, and returns the errors by address.
func (h *History) ReadAll(ctx context.Context, wanted func(address string) bool) map[string]error {
	logins := slices.DeleteFunc(h.configured.allLogins(), func(l login) bool { return !wanted(l.address()) })
	errs := make([]error, len(logins))
	tfhosts.All(len(logins), func(i int) { _, errs[i] = h.conns.host(logins[i]).ReadHistory(ctx) })
	failures := map[string]error{}
	for i, err := range errs {
		if err != nil {
			failures[logins[i].address()] = err
		}
	}
	return failures
}

// Read adds the history of a login in a plan to Histories. stored means that the ssh block comes from the state. The
// apply may use a login that is refused now, because it may create the user first.
func (h *History) Read(ctx context.Context, ssh any, stored bool) error {
	read := func(one *host) error {
		_, err := one.ReadHistory(ctx)
		if remote.Refused(err) {
			pool, _ := h.conns.reach(one.login)
			pool.ForgetRefusals()
			h.conns.drop(one)
		}
		return err
	}
	if stored {
		return h.conns.withLogin(ctx, jsonLogin(ssh), read)
	}
	return read(h.conns.host(jsonLogin(ssh)))
}

// readAt returns the logins at an address with which this run has read steps.
func (h *History) readAt(address string) (hosts []*host) {
	for _, one := range h.conns.all() {
		if _, isRead := one.History(); isRead && one.login.address() == address {
			hosts = append(hosts, one)
		}
	}
	return hosts
}

// AddUnchanged adds this run to the history at an address of Histories, unless it has changed something there.
func (h *History) AddUnchanged(ctx context.Context, address string) error {
	hosts := h.readAt(address)
	if len(hosts) == 0 || slices.ContainsFunc(hosts, (*host).HasEntry) {
		return nil
	}
	return hosts[0].AddUnchanged(ctx)
}

// UnknownSteps returns the sorted titles of the steps that have changed a host since a time of its clock, and that this run has not
// read. After a run of all steps, they are in neither the configuration nor the state.
func (h *History) UnknownSteps(ctx context.Context, address string, since time.Time) (titles []string, err error) {
	hosts := h.readAt(address)
	for _, one := range hosts {
		receipts, err := one.ReceiptsSince(ctx, since)
		if err != nil {
			return nil, err
		}
		for name, title := range receipts {
			if !slices.ContainsFunc(hosts, func(other *host) bool { return other.HasRead(name) }) {
				titles = append(titles, title)
			}
		}
	}
	slices.Sort(titles)
	return slices.Compact(titles), nil
}

// endEntries writes the verdict of an apply to the hosts that it has changed. failures are the verdicts of Confirm or
// Verify.
func endEntries(ctx context.Context, hosts []*host, isComplete func(machine string) bool, failures []tfhosts.Verdict) {
	tfhosts.All(len(hosts), func(i int) {
		switch j := slices.IndexFunc(failures, func(v tfhosts.Verdict) bool { return v.Node == hosts[i].Name() }); {
		case j >= 0:
			hosts[i].EndEntry(ctx, failures[j].Status)
		case isComplete(hosts[i].login.endpoint()):
			hosts[i].EndEntry(ctx, tfhosts.Deployed)
		default:
			hosts[i].EndEntry(ctx, tfhosts.Incomplete)
		}
	})
}

// Address returns the address in the ssh block of a plan or a state in JSON.
func Address(ssh any) string { return jsonLogin(ssh).address() }
