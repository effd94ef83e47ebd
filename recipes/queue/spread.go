package queue

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/musterhq/muster/internal/client/hold"
)

// An item that kills its worker ends the claims of all items in that process. If they returned
// together, they would share a worker again, and all become dead letters. This file separates them.

// sessionEnded is the reason of an attempt whose session was lost.
const sessionEnded = "its consumer's session ended"

// mayHaveLostSession reports whether an earlier attempt of a claimed item may have ended with its
// session. The state records only the last failure, so that is assumed for any that it replaced.
func (s state) mayHaveLostSession() bool {
	return (s.attempts > 1 && s.reason == sessionEnded) || (s.attempts > 2 && s.reason != "")
}

// moveApart passes the moves to send, and delays those that ask for it by different random times.
// If the store refuses a delay, as it can when it is full, the items become ready at once.
func (q *Queue) moveApart(ctx context.Context, moves []move, send sendFunc) error {
	var prompt, apart []move
	for _, m := range moves {
		if m.spread {
			apart = append(apart, m)
		} else {
			prompt = append(prompt, m)
		}
	}
	if err := q.moveAll(prompt, send); err != nil {
		return err
	}

	err := q.delayAtRandom(ctx, slices.Clone(apart), send)
	if err == nil || unresolved(err) {
		return err
	}
	return q.moveAll(apart, send)
}

// delayAtRandom deals the delays out in turn, so that as few items as possible share one.
func (q *Queue) delayAtRandom(ctx context.Context, moves []move, send sendFunc) (err error) {
	rand.Shuffle(len(moves), func(i, j int) { moves[i], moves[j] = moves[j], moves[i] })
	delays := hold.SpreadDelays()
	for i := range moves {
		if i >= len(delays) {
			moves[i].delay = moves[i-len(delays)].delay
		} else if moves[i].delay, err = q.delayLease(ctx, delayGrain+delays[i]); err != nil {
			return err
		}
	}
	return q.moveAll(moves, send)
}
