package httpapi

import (
	"fmt"
	"hash/fnv"
	"net/http"
	"strconv"
	"strings"
)

// position is a revision in one history of the store. Event IDs and ETags are made of it.
type position struct {
	rev int64
	// history is a hash of the history's ID. It is empty if the store reports none, and in the
	// event IDs of earlier releases.
	history string
}

// noReplay replaces the history in the ID of an event after which the client holds something other
// than the store's state at that revision. A stream that resumes there begins with a snapshot.
const noReplay = "0"

// hashHistory shortens a history's ID for use in a position.
func hashHistory(id string) string {
	if id == "" {
		return ""
	}
	h := fnv.New64a()
	_, _ = h.Write([]byte(id)) // cannot fail
	return fmt.Sprintf("%016x", h.Sum64())
}

// conflicts reports whether p is known to belong to a history other than the one with this hash.
func (p position) conflicts(history string) bool {
	return p.history == noReplay || p.history != "" && history != "" && p.history != history
}

func (p position) String() string {
	if p.history == "" {
		return strconv.FormatInt(p.rev, 10)
	}
	return fmt.Sprintf("%d@%s", p.rev, p.history)
}

// parsePosition parses an event ID or a plain revision.
func parsePosition(id string) (position, error) {
	number, history, _ := strings.Cut(id, "@")
	rev, err := strconv.ParseInt(number, 10, 64)
	if err != nil || rev < 1 {
		return position{}, refuse(http.StatusBadRequest, "revision %q is none: come back with the id of the last event, or without", id)
	}
	return position{rev, history}, nil
}

// storeHistory returns the hash of the history that Config.Client reads.
func (a *API) storeHistory() string {
	if c, ok := a.cfg.Client.(interface{ History() string }); ok {
		return hashHistory(c.History())
	}
	return ""
}
