package queue

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/client/queueitem"
)

// An item that kills its worker ends the claims of all items in that process. If they returned
// together, they would share a worker again, and all become dead letters. This file separates them.

// sessionEnded is the reason of an attempt whose session was lost.
const sessionEnded = queueitem.SessionEnded

// lossesSuffix ends a stored reason that includes the number of losses. It is part of the stored
// format.
const lossesSuffix = " in a row)"

// isLoss reports whether an attempt that failed for the given reason lost its worker.
func isLoss(reason string) bool { return reason == sessionEnded || reason == hold.ConnectionClosed }

// storedReason returns the reason as it is encoded.
func (s state) storedReason() string {
	if s.losses < 2 || !isLoss(s.reason) {
		return s.reason
	}
	return s.reason + " (" + strconv.Itoa(s.losses) + lossesSuffix
}

// parseReason is the inverse of [state.storedReason].
func parseReason(stored string) (reason string, losses int) {
	if isLoss(stored) {
		return stored, 1
	}
	if rest, ok := strings.CutSuffix(stored, lossesSuffix); ok {
		reason, number, _ := strings.Cut(rest, " (")
		if n, err := strconv.Atoi(number); err == nil && isLoss(reason) {
			return reason, n
		}
	}
	return stored, 0
}

// loseWorker records that the current attempt lost its worker. Losses before a replay do not count.
func (s *state) loseWorker(reason string) {
	s.reason, s.losses = reason, min(s.losses+1, s.attempts)
}

// mayHaveLostSession reports whether an earlier attempt of a claimed item may have ended with its
// session. The state records only the last failure, so that is assumed for any that it replaced.
func (s state) mayHaveLostSession() bool {
	return (s.attempts > 1 && s.losses > 0) || (s.attempts > 2 && s.reason != "")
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
	slots := rand.Perm(hold.SpreadSlots)
	leases := map[time.Duration]int64{}
	for i := range moves {
		delay := delayGrain + hold.SpreadDelay(slots[i%len(slots)], moves[i].state.losses)
		if leases[delay] == 0 {
			if leases[delay], err = q.delayLease(ctx, delay); err != nil {
				return err
			}
		}
		moves[i].delay = leases[delay]
	}
	return q.moveAll(moves, send)
}
