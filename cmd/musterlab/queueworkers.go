package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// tableBacklog is the number of delayed items, and of dead letters.
const tableBacklog = 10_000

// A delayedQueue is a queue whose tableBacklog items have the given number of different delays.
type delayedQueue struct {
	name, label string
	delays      int
}

// A takeFunc claims and acks one ready item of the named queue.
type takeFunc func(ctx context.Context, name string) error

// workers measures workers that join a queue for each item, with and without delayed items.
func (t *recipesTable) workers(ctx context.Context) error {
	queues := []delayedQueue{
		{"bench-plain", "no delayed items", 0},
		{"bench-reminders", "10,000 delayed items, each its own delay", tableBacklog},
		{"bench-hour", "10,000 delayed items, 3,600 delays", 3600},
		{"bench-retries", "10,000 delayed items, 300 delays", 300},
	}
	for _, d := range queues[1:] {
		q := queue.New(t.clients[0], d.name)
		err := forBacklog(ctx, func(ctx context.Context, i int) error {
			delay := 24*time.Hour + time.Duration(i*d.delays/tableBacklog)*time.Minute
			_, err := q.Put(ctx, queue.Message{Value: t.value, Delay: delay})
			return err
		})
		if err != nil {
			return err
		}
	}

	if err := t.compareWorker(ctx, "HTTP worker", "≤ 5", queues, t.takeOverHTTP); err != nil {
		return err
	}
	return t.compareWorker(ctx, "new Go worker", "", queues, t.takeWithNewWorker)
}

// forBacklog calls do with each number below tableBacklog. Each of several goroutines gets
// consecutive numbers.
func forBacklog(ctx context.Context, do func(context.Context, int) error) error {
	const share = tableBacklog / tableWorkers
	c := newLoadGroup(ctx)
	defer c.close()
	for worker := range tableWorkers {
		c.wg.Go(func() {
			for i := range share {
				if err := do(c.ctx, worker*share+i); err != nil {
					c.stop(err)
					return
				}
			}
		})
	}
	c.wg.Wait()
	return context.Cause(c.ctx) //nolint:contextcheck // the group's context is derived from ctx
}

// compareWorker takes items from the queues in turn, so that other load on the machine affects all
// alike. The first queue is the baseline.
func (t *recipesTable) compareWorker(ctx context.Context, who, goal string, qs []delayedQueue, take takeFunc) error {
	const turn = 20 // items
	times, entries, items := make([]time.Duration, len(qs)), make([]float64, len(qs)), 0.0
	for end := time.Now().Add(time.Duration(len(qs)) * t.duration); items == 0 || time.Now().Before(end); {
		for i, d := range qs {
			took, written, err := t.drain(ctx, d.name, turn, take)
			if err != nil {
				return err
			}
			times[i], entries[i] = times[i]+took, entries[i]+written
		}
		items += turn
	}

	for i, d := range qs {
		load, rate := who+", "+d.label, items/times[i].Seconds()
		if i == 0 {
			t.printRate(load, rate, fmt.Sprintf("%.1f log entries per item", entries[i]/items), goal)
		} else {
			ratio := float64(times[i]) / float64(times[0])
			t.printRate(load, rate, fmt.Sprintf("%.2f × the time with none", ratio), "≤ 1.5")
		}
	}
	return nil
}

// drain puts n items, and returns the time and the log entries that it costs to take them.
func (t *recipesTable) drain(ctx context.Context, name string, n int, take takeFunc) (time.Duration, float64, error) {
	const committed = "etcd_server_proposals_committed_total"
	messages := slices.Repeat([]queue.Message{{Value: t.value}}, n)
	if _, err := queue.New(t.clients[0], name).Put(ctx, messages...); err != nil {
		return 0, 0, err
	}
	before, err := t.metrics.Read(ctx, committed)
	if err != nil {
		return 0, 0, err
	}

	began := time.Now()
	for range n {
		if err := take(ctx, name); err != nil {
			return 0, 0, err
		}
	}
	took := time.Since(began)

	after, err := t.metrics.Read(ctx, committed)
	return took, after[committed] - before[committed], err
}

func (t *recipesTable) takeWithNewWorker(ctx context.Context, name string) error {
	working, stop := context.WithCancel(ctx)
	defer stop()
	var ackErr error
	err := queue.Work(working, queue.New(t.clients[0], name), 1, func(_ context.Context, item *queue.Item) error {
		defer stop()
		ackErr = item.Ack(ctx)
		return nil
	})
	return errors.Join(err, ackErr, ctx.Err())
}

func (t *recipesTable) takeOverHTTP(ctx context.Context, name string) error {
	body, err := t.postToQueue(ctx, name+"/claim?wait=20", http.StatusOK)
	if err != nil {
		return err
	}
	var item struct{ ID, Lease string }
	if err := json.Unmarshal(body, &item); err != nil {
		return err
	}
	_, err = t.postToQueue(ctx, name+"/items/"+item.ID+"/ack?lease="+item.Lease, http.StatusNoContent)
	return err
}

func (t *recipesTable) postToQueue(ctx context.Context, path string, status int) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+t.member.addr+"/v1/queues/"+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := t.metrics.Client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != status {
		err = fmt.Errorf("POST %s: %s: %s", req.URL, resp.Status, body)
	}
	return body, err
}

// replay measures the replay of tableBacklog dead letters.
func (t *recipesTable) replay(ctx context.Context) error {
	q := queue.New(t.clients[0], "bench-dead", queue.WithMaxAttempts(1))
	if _, err := q.Put(ctx, slices.Repeat([]queue.Message{{Value: t.value}}, tableBacklog)...); err != nil {
		return err
	}
	if err := t.failBacklog(ctx, q); err != nil {
		return err
	}

	began := time.Now()
	n, err := q.Replay(ctx)
	if err != nil {
		return err
	}
	took := time.Since(began).Seconds()
	t.printRate(fmt.Sprintf("replay of %d dead letters", n), float64(n)/took, fmt.Sprintf("%.2f s", took), "≤ 5")
	return nil
}

func (t *recipesTable) failBacklog(ctx context.Context, q *queue.Queue) error {
	s, err := sdk.NewSession(ctx, t.clients[0])
	if err != nil {
		return err
	}
	defer s.Close(ctx) //nolint:errcheck // on failure, the lease expires
	c, err := q.Join(ctx, s)
	if err != nil {
		return err
	}
	defer c.Close()

	return forBacklog(ctx, func(ctx context.Context, _ int) error {
		item, err := c.Claim(ctx)
		if err != nil {
			return err
		}
		return item.Nack(ctx, 0, "failed")
	})
}

func (t *recipesTable) printRate(load string, perSecond float64, result, goal string) {
	fmt.Fprintf(t.out, tableRow, load, fmt.Sprintf("%.0f", perSecond), "", "", "", "", result, goal)
}
