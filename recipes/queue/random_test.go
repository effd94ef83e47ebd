package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// lossy is a connection that breaks at random when a response arrives.
type lossy struct {
	net.Conn
	calm *atomic.Bool
}

func (l lossy) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p)
	if n > 0 && !l.calm.Load() && rand.IntN(150) == 0 {
		_ = l.Conn.Close()
		return 0, net.ErrClosed
	}
	return n, err
}

// ledger records the known state of each value.
type ledger struct {
	t  *testing.T
	mu sync.Mutex
	// The "put" set holds the values whose Put succeeded, and the "done" set those whose Ack
	// succeeded.
	put, done map[string]bool
	claims    int
}

// randomized runs producers and consumers while responses are lost and sessions end. It checks that
// every item is eventually acked and is never delivered afterwards, even under another ID.
func randomized(t *testing.T, cluster *mustertest.Cluster) {
	const producers, consumers, each = 3, 5, 60
	var calm atomic.Bool
	client := func() *sdk.Client {
		return cluster.Open(sdk.Config{Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			var d net.Dialer
			conn, err := d.DialContext(ctx, "tcp", addr)
			if err != nil {
				return nil, err
			}
			return lossy{conn, &calm}, nil
		}})
	}
	l := &ledger{t: t, put: map[string]bool{}, done: map[string]bool{}}
	var producing, consuming sync.WaitGroup
	for p := range producers {
		q := queue.New(client(), "random")
		producing.Go(func() {
			for i := range each {
				value := fmt.Sprintf("%d.%d", p, i)
				if _, err := q.Put(t.Context(), queue.Message{Value: []byte(value), Priority: int8(rand.IntN(3))}); err == nil {
					l.mu.Lock()
					l.put[value] = true
					l.mu.Unlock()
				} else if !errors.Is(err, sdk.ErrUnknownOutcome) && !errors.Is(err, sdk.ErrUnavailable) {
					t.Errorf("put: %v", err)
				}
			}
		})
	}
	ctx, stop := context.WithCancel(t.Context())
	for range consumers {
		c := client()
		consuming.Go(func() {
			for ctx.Err() == nil {
				l.consume(ctx, c)
			}
		})
	}
	producing.Wait()
	calm.Store(true)
	q := queue.New(cluster.Client(), "random", queue.WithMaxAttempts(0))
	// a stable consumer serves as the dispatcher
	w := join(t, q, recipetest.Session(t, cluster.Client()))
	_ = w
	for {
		s, err := q.Stats(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if s.Ready+s.Working+s.Delayed == 0 {
			break
		}
		<-time.After(20 * time.Millisecond)
	}
	stop()
	consuming.Wait()
	for value := range l.put {
		if !l.done[value] {
			t.Errorf("%s was put but never acked", value)
		}
	}
	empty(t, q)
	t.Logf("%d of %d puts confirmed, %d items acked, %d claims", len(l.put), producers*each, len(l.done), l.claims)
}

// consume processes items on one session for a while, and then closes the session or simulates a
// crash.
func (l *ledger) consume(ctx context.Context, c *sdk.Client) {
	s, err := sdk.NewSession(ctx, c, sdk.WithTTL(5*time.Second))
	if err != nil {
		return
	}
	defer s.Close(context.WithoutCancel(ctx))
	w, err := queue.New(c, "random", queue.WithMaxAttempts(0), queue.WithWorkTime(time.Second)).Join(ctx, s)
	if err != nil {
		return
	}
	defer w.Close()
	for range 5 + rand.IntN(30) {
		some, err := w.ClaimUpTo(ctx, 1+rand.IntN(3))
		if err != nil {
			return
		}
		for _, item := range some {
			l.work(item)
		}
	}
	if rand.IntN(2) == 0 {
		_, _ = w.ClaimUpTo(ctx, 2)
		// simulate a crash while items are claimed
		_ = c.Revoke(context.WithoutCancel(ctx), s.Lease())
	}
}

func (l *ledger) work(item *queue.Item) {
	value := string(item.Value)
	l.mu.Lock()
	l.claims++
	done := l.done[value]
	l.mu.Unlock()
	// An acknowledged item can be received again only through a late response to a claim whose
	// session has ended. Verify must report such a claim as invalid.
	if done && item.Verify(l.t.Context()) == nil {
		l.t.Errorf("%s (%s) was delivered after its ack", value, item.ID)
	}
	switch rand.IntN(8) {
	case 0:
		if err := item.Nack(l.t.Context(), 0, "again"); err != nil && !errors.Is(err, sdk.ErrUnavailable) {
			l.t.Errorf("nack: %v", err)
		}
	case 1: // neither ack nor nack, so that the item is requeued when the consumer ends
	default:
		l.mu.Lock()
		defer l.mu.Unlock()
		switch err := item.Ack(l.t.Context()); {
		case err == nil && l.done[value]:
			l.t.Errorf("%s (%s) was acked twice", value, item.ID)
		case err == nil:
			l.done[value] = true
		case !errors.Is(err, queue.ErrNotHeld) && !errors.Is(err, sdk.ErrUnavailable):
			l.t.Errorf("ack: %v", err)
		}
	}
}
