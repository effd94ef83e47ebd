package httpapi

import (
	"hash/fnv"
	"net/http"
	"strconv"
	"sync"

	"github.com/musterhq/muster/internal/httpx"
)

// position is a revision in one history of the store. Event IDs and ETags are made of it.
//
// Event IDs are plain revisions unless the client asks for history_ids. They are integers either
// way: the history is packed into a range that revisions never reach and that stays below 10^14:
//
//	95 01234 00000042 = taggedBase + 1234*tagUnit + 42: revision 42 of the history with tag 1234
//
// Revisions from tagUnit on are their own IDs. A new bootstrap does not reach them while a client
// reconnects, and a restore does not repeat them.
type position struct {
	rev int64
	// history is 0 if the store reports none, and in IDs that are plain revisions.
	history historyTag
}

// historyTag is a short hash of a history's ID.
type historyTag int64

const (
	taggedBase = 95_000_000_000_000
	tagUnit    = 100_000_000

	// noReplay replaces the history in the ID of an event after which the client holds something
	// other than the store's state at that revision. A stream that resumes there gets a snapshot.
	noReplay historyTag = 49_999
)

// hashHistory returns the tag of a history's ID, or 0 if id is empty.
func hashHistory(id string) historyTag {
	if id == "" {
		return 0
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(id)) // cannot fail
	return 1 + historyTag(h.Sum32())%(noReplay-1)
}

// conflicts reports whether p is known to belong to a history other than the one with this tag.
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
	return position{}, httpx.Errorf(http.StatusBadRequest, "revision %q is invalid: resume with the ID of the last event, or omit it", id)
}

// storeHistory returns the tag of the history that Config.Client reads.
func (a *API) storeHistory() historyTag {
	if c, ok := a.cfg.Client.(interface{ History() string }); ok {
		return hashHistory(c.History())
	}
	return 0
}

// issuedIDs remembers how far plain event IDs went in earlier histories. An agent outlives a new
// bootstrap, so it can tell which IDs may belong to the lost history.
type issuedIDs struct {
	mu      sync.Mutex
	latest  position // the highest ID in the newest history
	earlier int64    // the highest ID in all histories before it
}

// add records that p was sent as a plain revision.
func (i *issuedIDs) add(p position) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.latest.conflicts(p.history) {
		i.earlier, i.latest.rev = max(i.earlier, i.latest.rev), 0
	}
	i.latest = position{max(i.latest.rev, p.rev), p.history}
}

// ambiguous reports whether the revision of p may have been sent in a history other than p's.
func (i *issuedIDs) ambiguous(p position) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return p.rev <= i.earlier || i.latest.conflicts(p.history) && p.rev <= i.latest.rev
}
