package main

import (
	"context"
	"fmt"
	"testing"

	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestPoolHandlesAllItems(t *testing.T) {
	c := mustertest.Start(t, 1).Client()
	q := queue.New(c, "jobs")
	const jobs = 20
	for i := range jobs {
		if _, err := q.Put(t.Context(), queue.Message{Value: fmt.Append(nil, i)}); err != nil {
			t.Fatal(err)
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	did, ended := make(chan string, jobs), make(chan error)
	go func() {
		ended <- pool(ctx, q, 3, func(_ context.Context, item *queue.Item) error {
			did <- string(item.Value)
			return nil
		})
	}()
	seen := map[string]bool{}
	for range jobs {
		seen[<-did] = true
	}
	stop()
	if err := <-ended; err != nil || len(seen) != jobs {
		t.Errorf("%d of %d jobs are done, %v", len(seen), jobs, err)
	}
	if s, err := q.Stats(t.Context()); err != nil || s.Ready+s.Working != 0 {
		t.Errorf("left in the queue: %+v, %v", s, err)
	}
}
