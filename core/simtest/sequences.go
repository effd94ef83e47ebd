package simtest

import (
	"crypto/sha256"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/sequence"
)

// In runs with sequences, clients append to one sequence, with different limits, and sometimes delete
// it. A client that gets no reply, or does not wait for one, resolves its request through any member.
// At the end, what the clients were told is compared with the committed history.

// sequencePrefix lies under some of quotaPrefixes.
const sequencePrefix = "q/b/s/"

// An appender is a client's state as a writer of the sequence.
type appender struct {
	since *musterpb.SequencePosition // the last position that it saw
	lost  *musterpb.AppendRequest    // a request whose outcome it does not know yet
}

// An appendOutcome is what a client was told about a request. Its last number is 0 if the request was
// not executed.
type appendOutcome struct {
	values [][]byte
	last   int64
}

// mayRepeat reports whether a key of the sequence can be written twice with the same value.
func mayRepeat(key string) bool {
	return key == sequence.TailKey(sequencePrefix) || key == sequence.FenceKey(sequencePrefix)
}

func (c *client) sequenceOp(m *member, value string) {
	w := c.w
	switch {
	case c.appender.lost != nil:
		c.resolve(m)
		return
	case w.chance(0.03):
		all := &pb.DeleteRangeRequest{Key: []byte(sequencePrefix), RangeEnd: []byte(sequencePrefix + "\xff")}
		start := func(id uint64) { m.propose(id, machine.DeleteRange, all) }
		c.call(m, "delete sequence", "", start, func(outcome, bool) {})
		return
	case c.appender.since == nil || w.chance(0.5):
		v := m.n.View()
		var err error
		if c.appender.since, err = machine.SequencePosition(v, v.PermitReads(""), []byte(sequencePrefix)); err != nil {
			w.fail("%s: the position of the sequence: %v", m.name, err)
		}
	}

	r := &musterpb.AppendRequest{
		Prefix: []byte(sequencePrefix), Since: c.appender.since,
		Nonce:    w.rng.Uint32N(2), // so that nonces collide
		MaxCount: w.rng.Int64N(3) * 4, MaxBytes: w.rng.Int64N(3) * 60, Lease: w.rng.Int64N(2) * c.lease,
	}
	for i := range 1 + w.rng.IntN(3) {
		r.Values = append(r.Values, []byte(value+strings.Repeat(".", i)))
	}
	if w.chance(0.2) {
		c.abandon(m, r)
		return
	}
	c.call(m, "append", "", func(id uint64) { m.propose(id, machine.Append, r) }, func(o outcome, known bool) {
		var resp musterpb.AppendResponse
		switch {
		case !known || o.err != nil && !o.applied && !neverHappened(o.err):
			c.appender.lost = r
		case o.err != nil:
			w.told("append refused", r, 0)
		case proto.Unmarshal(o.res.Body, &resp) != nil:
			w.fail("%s: unreadable reply to an append: %x", m.name, o.res.Body)
		case resp.Appended:
			c.appender.since = resp.Position
			w.told("append acknowledged", r, resp.Position.Last)
		default:
			c.appender.since = resp.Position
			w.told("append stale", r, 0)
		}
	})
}

// abandon sends a request that may be delayed on its way, and does not wait for the reply.
func (c *client) abandon(m *member, r *musterpb.AppendRequest) {
	w, incarnation := c.w, m.incarnation
	c.appender.lost = r
	w.after(w.between(0, 3*time.Second), func() {
		m.do(incarnation, func() { m.propose(m.newID(), machine.Append, r) })
	})
	w.after(w.between(0, w.shape.think), c.next)
}

// resolve writes the fence and searches for the lost request, as a member's Resolve does.
func (c *client) resolve(m *member) {
	w, r := c.w, c.appender.lost
	fence := &musterpb.AppendRequest{Prefix: r.Prefix, Since: r.Since, Fence: true}
	c.call(m, "resolve", "", func(id uint64) { m.propose(id, machine.Append, fence) }, func(o outcome, known bool) {
		if !known || o.err != nil {
			return
		}
		digest := sha256.Sum256(r.Values[0])
		found, err := machine.FindAppend(o.view, o.view.PermitReads(""), &musterpb.ResolveRequest{
			Prefix: r.Prefix, Nonce: r.Nonce, Since: r.Since, Count: int64(len(r.Values)), Digest: digest[:],
		})
		c.appender = appender{since: found.GetPosition()}
		switch {
		case err != nil:
			w.fail("%s: resolving %v: %v", m.name, r, err)
		case found.Outcome != musterpb.ResolveResponse_UNKNOWN:
			w.told("append resolved as "+found.Outcome.String(), r, found.Last)
		case o.view.KV.CompactRev() <= r.Since.Revision:
			w.fail("%s: the outcome of %v is unknown, although nothing since is compacted", m.name, r)
		}
	})
}

// append applies an Append to the specification.
func (t *oracle) append(r *musterpb.AppendRequest) answer {
	appended, p, err := t.spec.Append(r, r.Since)
	after := &musterpb.SequencePosition{Revision: p.Revision, Created: p.Created, Last: p.Last}
	return answer{&musterpb.AppendResponse{Appended: appended, Position: after}, err}
}

func (w *World) told(what string, r *musterpb.AppendRequest, last int64) {
	w.stats.Seen[what]++
	w.appends = append(w.appends, appendOutcome{r.Values, last})
}

// checkAppends checks that each value was written once under the number that its client was told, or
// never if the client was told that.
func (w *World) checkAppends() {
	numbers := map[string]int64{}
	for _, changes := range w.oracle.events {
		for _, c := range changes {
			if number, _, ok := sequence.ParseKey([]byte(sequencePrefix), c.key); ok && !c.deleted {
				if earlier, twice := numbers[string(c.value)]; twice {
					w.fail("%s was appended as number %d and again as %d", c.value, earlier, number)
				}
				numbers[string(c.value)] = number
			}
		}
	}
	for _, a := range w.appends {
		for i, v := range a.values {
			if want := max(0, a.last-int64(len(a.values)-1-i)); numbers[string(v)] != want {
				w.fail("%s has the number %d, but its client was told %d (0: none)", v, numbers[string(v)], want)
			}
		}
	}
}
