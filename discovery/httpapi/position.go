package httpapi

import (
	"hash/fnv"
	"net/http"
	"strconv"
	"sync"

	"github.com/musterhq/muster/internal/base/httpx"
)

// A position is a revision together with a history tag. The tag is a hash of the cluster's history
// ID, which changes when the cluster is restored or replaced. Event IDs and ETags encode positions.
//
// Event IDs have a tag unless the client sets history_ids to false. They are integers
// either way. An ID with a tag is above any real revision and below 10^14:
//
//	95 01234 00000042 = taggedBase + 1234*tagUnit + 42: revision 42, history tag 1234
//
// Revisions of tagUnit or more are used as IDs without a tag. This is safe because a newly
// bootstrapped cluster cannot reach such a revision in the time that a client takes to reconnect,
// and a restored cluster does not reuse such revisions.
type position struct {
	rev int64
	// history is 0 if the store reports no history ID, or if the event ID was a plain revision.
	history historyTag
}

// historyTag is a short hash of a history ID.
type historyTag int64

const (
	taggedBase = 95_000_000_000_000
	tagUnit    = 100_000_000

	// noReplay is a special history tag. It marks an event after which the client's data differs
	// from the store's state at the event's revision. A stream that resumes from such an event gets
	// a snapshot.
	noReplay historyTag = 49_999
)

// hashHistory returns the tag of a history ID, or 0 if id is empty.
func hashHistory(id string) historyTag {
	if id == "" {
		return 0
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(id)) // cannot fail
	return 1 + historyTag(h.Sum32())%(noReplay-1)
}

// conflicts reports whether p is unusable for resuming a stream in the cluster that has the given
// history tag.
func (p position) conflicts(history historyTag) bool {
	return p.history == noReplay || p.history != 0 && history != 0 && p.history != history
}

// String returns the event ID.
func (p position) String() string {
	id := p.rev
	if p.history == noReplay || p.history != 0 && p.rev < tagUnit {
		id = taggedBase + int64(p.history)*tagUnit + p.rev%tagUnit
	}
	return strconv.FormatInt(id, 10)
}

// positionOf returns the position of an event ID or a plain revision.
func positionOf(id int64) position {
	if tag := historyTag((id - taggedBase) / tagUnit); id > taggedBase && tag >= 1 && tag <= noReplay {
		return position{id % tagUnit, tag}
	}
	return position{rev: id}
}

// parsePosition parses an event ID or a plain revision.
func parsePosition(id string) (position, error) {
	n, err := strconv.ParseInt(id, 10, 64)
	if p := positionOf(n); err == nil && (p.rev >= 1 || p.history == noReplay) {
		return p, nil
	}
	return position{}, httpx.Errorf(http.StatusBadRequest, "revision %q is invalid: resume with the ID of the last event, or omit the revision", id)
}

// storeHistory returns the history tag of the cluster that Config.Client is connected to.
func (a *API) storeHistory() historyTag {
	if c, ok := a.cfg.Client.(interface{ History() string }); ok {
		return hashHistory(c.History())
	}
	return 0
}

// issuedIDs tracks the highest event IDs that were sent as plain revisions, without a history tag.
// It tracks them separately for the current cluster and for the clusters that it replaced. An agent
// keeps running when the cluster is replaced, so the agent can recognize an ID that may refer to an
// old cluster.
type issuedIDs struct {
	mu      sync.Mutex
	latest  position // the highest ID sent for the current cluster
	earlier int64    // the highest ID sent for any earlier cluster
}

// add records that p was sent to a client as a plain revision, without a history tag.
func (i *issuedIDs) add(p position) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.latest.conflicts(p.history) {
		i.earlier, i.latest.rev = max(i.earlier, i.latest.rev), 0
	}
	i.latest = position{max(i.latest.rev, p.rev), p.history}
}

// ambiguous reports whether p's revision may also have been sent under a different history ID.
func (i *issuedIDs) ambiguous(p position) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return p.rev <= i.earlier || i.latest.conflicts(p.history) && p.rev <= i.latest.rev
}
