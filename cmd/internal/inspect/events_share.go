package inspect

import (
	"context"
	"time"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/base/retry"
)

const (
	shareInterval = time.Second
	shareBatch    = 200 // events, which fit into a query
	// restFactor is the pause after a failed query, relative to the time that it took. A slow peer must get
	// few of them, because each costs both members a handshake. One to a stopped peer fails at once.
	restFactor = 10
)

// shareEvents sends the events that only this member has seen to its peers, so that they outlast it.
func (a *API) shareEvents(ctx context.Context) {
	s := sharer{outbox: a.member.History.Outbox, query: a.queryMember, peers: map[uint64]recipient{}}
	for range retry.Ticks(ctx, shareInterval) {
		for _, m := range a.node.View().Members {
			if m.ID != a.node.ID() {
				s.sendNext(ctx, m.ID)
			}
		}
	}
}

// A sharer tracks which events each peer has received.
type sharer struct {
	outbox func(cursor, limit int) ([]history.Event, int)
	query  func(context.Context, uint64, peerQuery) (reply, error)
	peers  map[uint64]recipient
}

type recipient struct {
	cursor int
	due    time.Time
}

// sendNext sends a peer its next batch, if one is due.
func (s *sharer) sendNext(ctx context.Context, peer uint64) {
	r, began := s.peers[peer], time.Now()
	events, next := s.outbox(r.cursor, shareBatch)
	if len(events) == 0 || began.Before(r.due) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	if _, err := s.query(ctx, peer, peerQuery{Events: events}); err != nil {
		took := min(time.Since(began), peerTimeout) // this member may have been frozen
		r.due = time.Now().Add(restFactor * took)
	} else {
		r.cursor = next
	}
	s.peers[peer] = r
}
