package queue_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestAQueueOverItsPrefixQuotaCanBeDrained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		member := membertest.Open(t)
		q := queue.New(member.Client(t), "mail")
		const items = 20
		for range items {
			if _, err := q.Put(t.Context(), queue.Message{Value: []byte("letter")}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := member.Propose(t.Context(), machine.SetQuota, machine.PrefixQuota{Prefix: "mail/"}.Encode(), auth.Root, 0); err != nil {
			t.Fatal(err)
		}
		if _, err := q.Put(t.Context(), queue.Message{Value: []byte("letter")}); !errors.Is(err, sdk.ErrQuotaExceeded) {
			t.Errorf("Put: %v", err)
		}
		// Each item fails once. It is then stored with a delay and a failure reason, and is later
		// assigned to a waiting worker.
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		var done atomic.Int64
		err := queue.Work(ctx, q, 4, func(_ context.Context, item *queue.Item) error {
			if item.Attempt == 1 {
				return errors.New(strings.Repeat("failed ", 20))
			}
			done.Add(1)
			return nil
		})
		stats, statsErr := q.Stats(t.Context())
		if done.Load() != items || statsErr != nil || stats.Ready+stats.Working+stats.Delayed+stats.Dead != 0 {
			t.Errorf("%d of %d items done (%v); left: %+v (%v)", done.Load(), items, err, stats, statsErr)
		}
	})
}
