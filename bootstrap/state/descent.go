package state

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/tidwall/gjson"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A state replaces only a state that it was made from. A higher serial does not prove that: OpenTofu raises the serial with each
// write, also with one that fails. So this machine records the base of each state that it makes.

// draft is a state that this machine has, and that its backend may not have.
type draft struct {
	entry
	// base is the last state that this machine and the backend both had. It is nil if there was none, or if it is not known.
	base []byte
	// ancestors are other states that the draft was made from: older ones, and writes whose answer was lost.
	ancestors []relay.Entry
}

// mayReplace reports whether the draft was made from a stored state, which is nil if there is none. This is the rule for each write whose
// base was not read under the same lock: the salvage, migrations, the return of a detached state, the restore and the adoption.
func (d draft) mayReplace(stored []byte) (bool, error) {
	if stored == nil || sameState(stored, d.base) {
		return true, nil
	}
	return contains(d.ancestors, stored)
}

// standing is how a draft relates to a stored state.
type standing int

const (
	// ahead means that the draft may replace the stored state.
	ahead standing = iota
	// included means that the stored state is the draft, or has all of its changes.
	included
	// diverged means that both have changed, so that neither may replace the other.
	diverged
	// unrelated means that the stored state has another lineage.
	unrelated
)

// comparison is the result of compare.
type comparison struct {
	standing standing
	// merged combines two states that have diverged, unless they cannot be decrypted.
	merged     merged
	unreadable error
}

// compare returns how a draft relates to a stored state, which is nil if there is none.
func (l *location) compare(ctx context.Context, d draft, stored []byte) (comparison, error) {
	if sameState(stored, d.body) {
		return comparison{standing: included}, nil
	}
	if may, err := d.mayReplace(stored); err != nil || may {
		return comparison{standing: ahead}, err
	}
	meta, err := api.ParseMeta(stored)
	if err != nil || meta.Lineage != d.meta.Lineage {
		return comparison{standing: unrelated}, err
	}

	// Somebody else has written the state. They may have continued from the draft, if only the answer to its write was lost.
	base, err := l.commonBase(ctx, d, stored)
	if err != nil {
		return comparison{}, err
	}
	c := comparison{standing: diverged}
	c.merged, c.unreadable = l.mergeReadable(ctx, base, d.body, stored)
	lacksRemovals := base == nil && meta.Serial < d.meta.Serial // without a base, nothing shows what the draft has removed
	if c.unreadable == nil && c.merged.isTheirs && !lacksRemovals {
		c.standing = included
	}
	return c, nil
}

// commonBase returns the newest state that both a draft and a stored state were made from, or nil if that is not known.
func (l *location) commonBase(ctx context.Context, d draft, stored []byte) ([]byte, error) {
	if follows, err := l.follows(ctx, stored, d.base); err != nil || follows {
		return d.base, err
	}
	versions, err := l.versions(ctx)
	if err != nil {
		return nil, err
	}
	for _, e := range slices.Backward(d.ancestors) {
		body, err := e.Read()
		meta, _ := api.ParseMeta(body) // a damaged entry is not among the versions
		if isShared := meta.Serial < serialOf(stored) && slices.ContainsFunc(versions, meta.Is); err != nil || isShared {
			return body, err
		}
	}
	return nil, nil
}

func serialOf(state []byte) uint64 { return gjson.GetBytes(state, "serial").Uint() }

// versions returns the old versions of the state, if the backend is the state server of tf-hosts.
func (l *location) versions(ctx context.Context) ([]api.Version, error) {
	if l.backend == nil {
		return nil, nil
	}
	server, isServer := l.backend.client.(*client.Client)
	if !isServer {
		return nil, nil
	}
	versions, err := server.Versions(ctx)
	return versions, l.explain(err)
}

func (l *location) mergeReadable(ctx context.Context, base, ours, theirs []byte) (_ merged, err error) {
	states := [][]byte{base, ours, theirs}
	for i := range states {
		if states[i], err = l.readable(ctx, states[i]); err != nil {
			return merged{}, err
		}
	}
	return merge(states[0], states[1], states[2])
}

// readable returns a state without its encryption.
func (c Config) readable(ctx context.Context, state []byte) ([]byte, error) {
	switch meta, _ := api.ParseMeta(state); { // zero if there is no state
	case state != nil && c.Readable != nil:
		return c.Readable(ctx, state)
	case meta.Encrypted:
		return nil, ErrEncrypted
	}
	return state, nil
}

// follows reports whether the state of a backend continues one that this backend had before. It does not if the backend has
// returned from a backup. Once others have raised the serial again, only the old versions on the state server of tf-hosts show that.
func (l *location) follows(ctx context.Context, stored, earlier []byte) (bool, error) {
	if sameState(stored, earlier) {
		return true, nil
	}
	now, _ := api.ParseMeta(stored) // zero if there is none
	before, _ := api.ParseMeta(earlier)
	if now.Compare(before) != api.Newer {
		return false, nil
	}
	versions, err := l.versions(ctx)
	reachesBack := slices.ContainsFunc(versions, func(v api.Version) bool { return v.Serial <= before.Serial })
	return !reachesBack || slices.ContainsFunc(versions, before.Is), err
}

// successor returns a state in a form that a backend accepts after stored: with the same lineage and a higher serial. Most states have
// both already. But while a backend is empty, OpenTofu invents a lineage for each write.
func (c Config) successor(ctx context.Context, body, stored []byte) ([]byte, error) {
	next, err := api.ParseMeta(body)
	if err != nil || stored == nil {
		return body, err
	}
	last, err := api.ParseMeta(stored)
	if err != nil || next.Compare(last) == api.Newer {
		return body, err
	}
	if next.Encrypted {
		if body, err = c.readable(ctx, body); err != nil {
			return nil, err
		}
	}
	return c.renumber(ctx, body, stored, last.Serial+1)
}

// renumber gives a readable state a serial, and the lineage and the encryption of stored.
func (c Config) renumber(ctx context.Context, body, stored []byte, serial uint64) ([]byte, error) {
	body, noLineage := sjson.SetBytes(body, "lineage", gjson.GetBytes(stored, "lineage").Str)
	body, noSerial := sjson.SetBytes(body, "serial", serial)
	if err := errors.Join(noLineage, noSerial); err != nil {
		return nil, fmt.Errorf("raising the serial: %w", err)
	}
	if c.Encrypt == nil {
		return body, nil
	}
	return c.Encrypt(ctx, body, stored)
}

// replace writes a state in place of stored, which upstream must still have, and returns what it has written. The caller has
// asked compare. The ops are those of locks.put.
func (s *State) replace(ctx context.Context, upstream relay.Upstream, op string, next entry, stored []byte) ([]byte, error) {
	body, err := s.successor(ctx, next.body, stored)
	if err == nil && next.run != "" && !bytes.Equal(body, next.body) { // so that the next run recognizes it, if the answer is lost
		_, err = s.records.journal.add("journal", next.run, body)
	}
	if err != nil {
		return nil, err
	}
	return body, s.locks.put(ctx, upstream, op, body, stored)
}

// conflict returns the refusal of a draft that has diverged from the stored state, or is unrelated to it. path is the file of the draft.
func (c comparison) conflict(path string) decision {
	giveUp := tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE")
	if c.standing == unrelated {
		return decision{
			lost: "the state on the backend has another lineage than the one in " + path,
			hint: tfhosts.Advise("compare that file with the output of", tfhosts.Cmd("state pull")).
				Advise("to continue with the backend's state and archive the file, apply once with", giveUp),
		}
	}
	return decision{
		lost: "the state on the backend and the one in " + path + " have diverged, so both are kept" + c.differences(),
		hint: tfhosts.Advise("to merge them", tfhosts.Cmd("state restore")),
	}
}

// differences lists the resources in which the states differ, in lines that begin with a line break.
func (c comparison) differences() string {
	if c.unreadable != nil {
		return "\n  their resources cannot be compared: " + c.unreadable.Error()
	}
	return c.merged.describe()
}
