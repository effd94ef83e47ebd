package inspect

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// A peerQuery and its reply are sent between members as JSON. Members ignore unknown fields, so
// fields may be added but never changed.
type peerQuery struct {
	// Revs asks the member to fill in reply.Writes and reply.Absences for these revisions.
	Revs   []int64   `json:"revs,omitempty"`
	Before time.Time `json:"before,omitzero"` // see Now
	Depth  int       `json:"depth,omitempty"` // if not 0, asks the member to fill in reply.Load
	Health bool      `json:"health,omitempty"`
	// Now is the cluster's time. With Before, it asks the member to fill in reply.Place.
	Now    time.Time `json:"now,omitzero"`
	Oldest int64     `json:"oldest,omitempty"` // if not 0, asks the member to fill in reply.Reach
	Clock  bool      `json:"clock,omitempty"`  // asks the member to fill in reply.Clock
	// Query asks the member to fill in reply.Range.
	Query moment.Query `json:"query,omitzero"`

	History *history.Query  `json:"history,omitempty"` // asks the member to fill in reply.History
	Events  []history.Event `json:"events,omitempty"`  // for the member to record
	Index   bool            `json:"index,omitempty"`   // asks the member to fill in reply.Index
	Chunk   *history.Chunk  `json:"chunk,omitempty"`   // asks the member to fill in reply.Chunk
}

type reply struct {
	Writes   []journal.Write   `json:"writes,omitempty"`
	Absences []journal.Absence `json:"absences,omitempty"`
	Load     memberLoad        `json:"load,omitzero"`
	Health   *health           `json:"health,omitempty"`
	Place    *journal.Place    `json:"place,omitempty"`
	Range    journal.Range     `json:"range,omitzero"`
	Reach    time.Time         `json:"reach,omitzero"`
	Clock    time.Time         `json:"clock,omitzero"`
	History  *history.Part     `json:"history,omitempty"`
	Index    *history.Index    `json:"index,omitempty"`
	Chunk    *[]byte           `json:"chunk,omitempty"`
	// MissedWrites is set while the member has yet to fetch authors from the others.
	MissedWrites bool `json:"missed_writes,omitempty"`
	// QuorumFor is how long the member has had a quorum without a break. It accompanies Health.
	QuorumFor time.Duration `json:"quorum_for,omitempty"`
	// SlashLocks is always set. Without it, a member of release 0.10.0 puts the key of an HTTP holder
	// of NAME/ where etcd's clients do not see it.
	SlashLocks bool `json:"slash_locks,omitempty"`

	err      error // set if the query failed
	received time.Time
}

// maxRevs limits the number of revisions in one query, so that the query stays within the
// transport's size limit.
const maxRevs = 40000

func (a *API) localReply(q peerQuery) (r reply) {
	r.SlashLocks = true
	j := &a.member.Journal
	for _, rev := range q.Revs {
		if w, ok := j.Lookup(rev); ok {
			r.Writes = append(r.Writes, w)
		}
	}
	if len(q.Revs) > 0 {
		r.Absences = j.Absences()
	} else if q.Health {
		// The leader extends a current absence at every tick.
		r.Absences = slices.DeleteFunc(j.Absences(), func(a journal.Absence) bool { return time.Since(a.To) > time.Second })
	}
	if !q.Now.IsZero() {
		r.Place = new(j.Locate(q.Before, q.Now))
	}
	if !q.Query.Now.IsZero() {
		r.Range = j.Bracket(q.Query)
	}
	if q.Oldest > 0 {
		r.Reach = j.Reach(q.Oldest)
	}
	if q.Clock {
		r.Clock = time.Now().UTC()
	}
	if q.Depth > 0 {
		r.Load = a.localLoad(q.Depth)
	}
	if q.Health {
		r.Health = a.localHealth()
		r.QuorumFor = a.incidents.quorumFor(time.Now())
	}
	if q.History != nil {
		r.History = new(a.member.History.Read(*q.History, a.incidents.observed()))
	}
	a.addCopyReply(&r, q)
	a.member.History.Add(q.Events...)
	return r
}

// handlePeerQuery serves an encoded query. It returns nil if the query is malformed.
func (a *API) handlePeerQuery(encoded []byte) []byte {
	var q peerQuery
	if json.Unmarshal(encoded, &q) != nil {
		return nil
	}
	answer, _ := json.Marshal(a.localReply(q))
	return answer
}

// errStarting means that a member accepts its peers' connections, but has yet to call [Serve].
var errStarting = errors.New("still starting")

func (a *API) queryMember(ctx context.Context, member uint64, q peerQuery) (r reply, err error) {
	if member == a.node.ID() {
		return a.localReply(q), nil //nolint:contextcheck // the load report takes each stream's user from that stream's context
	}
	encoded, err := json.Marshal(q)
	if err != nil {
		return r, err
	}
	switch encoded, err = a.node.Query(ctx, member, encoded); {
	case err != nil && ctx.Err() != nil:
		return r, errors.New("timed out")
	case err != nil:
		return r, err
	case len(encoded) == 0:
		return r, errStarting
	}
	err = json.Unmarshal(encoded, &r)
	return r, err
}

// queryAll queries members concurrently, and returns their replies in the same order.
func (a *API) queryAll(ctx context.Context, members []membership.Member, q peerQuery) (replies []reply, missing []phrase.Phrase) {
	ctx, cancel := context.WithTimeout(ctx, a.peerWait())
	defer cancel()
	defer yieldIfSlow(ctx)()
	replies, missing = make([]reply, len(members)), []phrase.Phrase{}
	var wg sync.WaitGroup
	for i := range members {
		wg.Go(func() {
			r, err := a.queryMember(ctx, members[i].ID, q)
			r.err, r.received = err, time.Now()
			replies[i] = r
		})
	}
	wg.Wait()
	for i, r := range replies {
		if r.err != nil {
			name := explain.MemberName(members, members[i].ID)
			missing = append(missing, phrase.New("missing.unreachable", "member", name))
		}
	}
	return replies, missing
}

// readJournals merges the entries for revs from all members' journals.
func (a *API) readJournals(ctx context.Context, r *reader, revs []int64) *explain.Memory {
	m := &explain.Memory{Writes: map[int64]journal.Write{}, Missing: []phrase.Phrase{}, Members: r.view.Members, Root: r.root, Reader: r.user}
	if len(revs) == 0 {
		return m
	}
	revs = slices.Compact(slices.Sorted(slices.Values(revs)))
	var replies []reply
	replies, m.Missing = a.queryAll(ctx, m.Members, peerQuery{Revs: revs[max(0, len(revs)-maxRevs):]})
	for _, reply := range replies {
		m.Absences = append(m.Absences, reply.Absences...)
		mergeWrites(m.Writes, reply.Writes)
	}
	slices.SortFunc(m.Absences, func(a, b journal.Absence) int { return a.From.Compare(b.From) })
	return m
}

// mergeWrites adds one member's writes, and prefers those that have the client's address.
func mergeWrites(into map[int64]journal.Write, writes []journal.Write) {
	for _, w := range writes {
		if into[w.Rev].Address == "" {
			into[w.Rev] = w
		}
	}
}
