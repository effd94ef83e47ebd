package hub

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/follow"
)

// retryDelay is the pause after a failed linearizable read.
const retryDelay = 100 * time.Millisecond

// rounds is the state of the hub's linearizable reads.
type rounds struct {
	round    uint64      // the number of the last round that has begun
	enlisted []*follower // the followers that wait for the next round
	// confirmed is when the read of the last complete round began. The view includes all changes
	// that were committed before then.
	confirmed time.Time
}

// enlist makes f take part in the next round, and returns that round's number. The caller holds
// h.mu.
func (h *Hub) enlist(f *follower) uint64 {
	if !f.enlisted {
		f.enlisted, f.place, h.enlisted = true, len(h.enlisted), append(h.enlisted, f)
		chanutil.Signal(h.read)
	}
	return h.round + 1
}

// dismiss withdraws f from the next round, which may never begin without a quorum.
func (h *Hub) dismiss(f *follower) {
	if f.enlisted {
		last := len(h.enlisted) - 1
		h.enlisted[f.place], h.enlisted[last].place = h.enlisted[last], f.place
		f.enlisted, h.enlisted[last], h.enlisted = false, nil, h.enlisted[:last]
	}
}

// runRounds runs a round whenever a follower waits for one, until ctx ends.
func (h *Hub) runRounds(ctx context.Context) {
	for {
		select {
		case <-h.read:
		case <-ctx.Done():
			return
		}
		followers := h.beginRound()
		if len(followers) == 0 {
			continue
		}
		began := time.Now()
		for h.catchUp(ctx) != nil {
			if !retry.Sleep(ctx, retryDelay) {
				return
			}
			began = time.Now()
		}
		h.finishRound(followers, began)
	}
}

func (h *Hub) beginRound() []*follower {
	h.mu.Lock()
	defer h.mu.Unlock()
	followers := h.enlisted
	h.round, h.enlisted = h.round+1, nil
	for _, f := range followers {
		f.enlisted, f.reading = false, f.asked
	}
	return followers
}

// catchUp advances the view to at least the revision of a linearizable read.
func (h *Hub) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, follow.Heartbeat)
	defer cancel()
	rev, err := h.member.Revision(ctx)
	if err != nil {
		return err
	}
	if err := h.catalog.Await(ctx, rev); err != nil {
		return err
	}
	if err := h.catalog.AwaitLinks(ctx, rev); err != nil {
		return err
	}
	h.advance()
	return nil
}

func (h *Hub) finishRound(followers []*follower, began time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.confirmed = began
	for _, f := range followers {
		f.round, f.due, f.heartbeat = h.round, f.reading, true
		if len(f.pending) > 0 || f.due.sync > f.sent.sync {
			f.wake()
		} else {
			h.wakeSoon(f)
		}
	}
	chanutil.Signal(h.work) // releases the view if the followers have left
}
