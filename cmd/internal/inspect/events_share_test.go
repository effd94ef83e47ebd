package inspect

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/base/retry"
)

// shareAcrossOutage shares one event with a peer whose queries fail for a minute, each after the given time.
// It returns the number of those queries, and how long after that minute the event arrived.
func shareAcrossOutage(t *testing.T, failAfter time.Duration) (failed int, delay time.Duration) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		end, received := time.Now().Add(time.Minute), 0
		s := sharer{peers: map[uint64]recipient{}}
		s.outbox = func(cursor, _ int) ([]history.Event, int) { return make([]history.Event, 1-cursor), 1 }
		s.query = func(ctx context.Context, _ uint64, q peerQuery) (reply, error) {
			if time.Now().Before(end) {
				failed++
				retry.Sleep(ctx, failAfter)
				return reply{}, errors.New("no answer")
			}
			received += len(q.Events)
			delay = time.Since(end)
			return reply{}, nil
		}

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		for range retry.Ticks(ctx, shareInterval) {
			s.sendNext(ctx, 2)
		}
		if received != 1 {
			t.Errorf("the peer received %d events, want 1", received)
		}
	})
	return failed, delay
}

func TestSlowPeerGetsFewQueriesAndAllEvents(t *testing.T) {
	if failed, delay := shareAcrossOutage(t, time.Hour); failed > 3 || delay > 25*time.Second {
		t.Errorf("%d queries timed out, and the event was %v late", failed, delay)
	}
}

func TestRestartedPeerGetsEventsAtOnce(t *testing.T) {
	if _, delay := shareAcrossOutage(t, 0); delay > shareInterval {
		t.Errorf("the event was %v late", delay)
	}
}
