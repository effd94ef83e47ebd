package recipes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// All clients share one queue, as producers and consumers, and one topic, as publishers and
// subscribers.
const (
	queueKey = "work/queue"
	topicKey = "work/topic"
)

func workQueue(c *sdk.Client) *queue.Queue { return queue.New(c, queueKey, queue.WithMaxAttempts(0)) }

// job returns a turn that puts an item in the queue and then completes an item, which may be
// another client's.
func (w *worker) job() turn {
	var q *queue.Queue
	var own *queue.Consumer
	var of *sdk.Session
	n := 0
	return func(ctx context.Context, who string, _ bool) error {
		s, err := w.currentSession(ctx)
		if err != nil {
			return err
		}
		if s != of {
			if own == nil {
				q = workQueue(w.client)
			} else {
				own.Close()
			}
			of = nil
			if own, err = q.Join(ctx, s); err != nil {
				own = nil
				return err
			}
			of = s
		}
		n++
		m := queue.Message{Value: fmt.Appendf(nil, "%s-%d", who, n)}
		if rand.IntN(10) == 0 {
			m.Delay = time.Second
		}
		called := clock()
		ids, err := q.Put(ctx, m)
		if err != nil {
			return err
		}
		w.report(recipeEvent{Event: "put", Who: who, At: called + m.Delay, Item: ids[0]})
		item, err := own.Claim(ctx)
		if err != nil {
			return err
		}
		w.report(recipeEvent{Event: "claimed", Who: who, At: clock(), Item: item.ID})
		settling, cancel := context.WithTimeout(context.Background(), harness.SettleTime)
		defer cancel()
		if rand.IntN(10) == 0 {
			return item.Nack(settling, 0, "another's turn")
		}
		switch err := item.Ack(settling); {
		case err == nil:
			w.report(recipeEvent{Event: "done", Who: who, At: clock(), Item: item.ID})
		case !errors.Is(err, queue.ErrNotHeld):
			w.report(recipeEvent{Event: "perhaps done", Who: who, At: clock(), Item: item.ID})
			return err
		}
		return nil
	}
}

// publish returns a turn that publishes a message to the topic.
func (w *worker) publish() turn {
	var to *topic.Topic
	n := 0
	return func(ctx context.Context, who string, _ bool) error {
		if to == nil {
			to = topic.New(w.client, topicKey)
		}
		n++
		value := fmt.Sprintf("%s-%d", who, n)
		seq, err := to.Publish(ctx, []byte(value))
		if err == nil {
			w.report(recipeEvent{Event: "published", Who: who, At: clock(), Token: seq, Item: value})
			harness.Pause(time.Duration(rand.IntN(20)) * time.Millisecond)
		}
		return err
	}
}

// listen checks that a subscriber receives every message once and in order.
func (w *worker) listen(ctx context.Context) {
	last := topic.Message{}
	for ctx.Err() == nil {
		from := topic.FromOldest()
		if last.Seq > 0 {
			from = topic.FromRevision(last.Revision)
		}
		once, cancel := context.WithTimeout(ctx, time.Duration(rand.IntN(int(3*time.Second))))
		for m, err := range topic.New(w.client, topicKey).Subscribe(once, from) {
			if err != nil {
				break
			}
			if m.Seq != last.Seq+1 || m.Missed != 0 {
				w.report(recipeEvent{Event: "went back", Who: w.Name, At: clock(), Token: m.Seq, Err: fmt.Sprintf("message after %d, missed %d", last.Seq, m.Missed)})
			}
			last = m
		}
		cancel()
		harness.Pause(5 * time.Millisecond)
	}
}

// workReports collects the clients' reports about the queue and the topic.
type workReports struct {
	due       map[string]time.Duration // earliest time at which each item may be claimed
	claimed   map[string]time.Duration // time of each item's first claim
	done      map[string]bool          // completed items; false if the outcome is unknown
	published map[int64]string
}

func newWorkReports() *workReports {
	return &workReports{
		due: map[string]time.Duration{}, claimed: map[string]time.Duration{}, done: map[string]bool{}, published: map[int64]string{},
	}
}

func (r *workReports) add(t *testing.T, e recipeEvent) {
	switch e.Event {
	case "put":
		r.due[e.Item] = e.At
	case "claimed":
		if first, ok := r.claimed[e.Item]; !ok || e.At < first {
			r.claimed[e.Item] = e.At
		}
	case "done":
		if r.done[e.Item] {
			t.Errorf("item %s was acknowledged twice, the second time by %s", e.Item, e.Who)
		}
		r.done[e.Item] = true
	case "perhaps done":
		if !r.done[e.Item] {
			r.done[e.Item] = false
		}
	case "published":
		r.published[e.Token] = e.Item
	}
}

// drain completes the remaining items after all clients have exited. It also revokes long-lived
// leases, so that the test need not wait for them to expire.
func drain(t *testing.T, c *harness.Cluster, admin *clientv3.Client) (done []string) {
	t.Helper()
	client, err := sdk.Open(t.Context(), sdk.Config{Endpoints: c.Endpoints()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	s, err := sdk.NewSession(t.Context(), client)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(t.Context())
	consumer, err := workQueue(client).Join(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	defer consumer.Close()
	backlog, _ := workQueue(client).Stats(t.Context()) // only logged
	defer func() { t.Logf("the test completed %d items of %+v", len(done), backlog) }()
	harness.Eventually(t, "all queued items are done", func() bool {
		some, err := consumer.TryClaim(t.Context(), 30)
		if err != nil {
			t.Fatal(err)
		}
		for _, item := range some {
			if err := item.Ack(t.Context()); err != nil {
				t.Fatal(err)
			}
			done = append(done, item.ID)
		}
		left, err := workQueue(client).Stats(t.Context())
		return err == nil && left.Ready+left.Working+left.Delayed+left.Dead == 0
	})
	leases, err := admin.Leases(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range leases.Leases {
		info, err := admin.TimeToLive(t.Context(), l.ID, clientv3.WithAttachedKeys())
		// Revoke long-lived leases, such as the one-hour lease that the queue uses to deduplicate
		// delayed puts.
		if err == nil && info.GrantedTTL > int64(calmTTL.Seconds()) {
			_, _ = admin.Revoke(t.Context(), l.ID) // the lease may have expired already
		}
	}
	return done
}

// check compares the clients' reports with each other and with the store's history. No item may be
// claimed before it is due, stored twice or stored again after completion. Each message must be at
// the position returned to its publisher.
func (r *workReports) check(t *testing.T, admin *clientv3.Client) {
	t.Helper()
	for id, due := range r.due {
		if at, ok := r.claimed[id]; ok && at < due {
			t.Errorf("item %s was claimed %v early", id, due-at)
		}
	}
	end := harness.Put(t, admin, "work/end", "").Header.Revision
	values, gone := map[string]string{}, map[string]bool{}
	for w := range admin.Watch(harness.WatchContext(t), "work/", clientv3.WithPrefix(), clientv3.WithRev(1)) {
		if err := w.Err(); err != nil {
			t.Fatal(err)
		}
		for _, e := range w.Events {
			key := string(e.Kv.Key)
			id := key[strings.LastIndexAny(key, "/+")+1:]
			switch {
			case e.Kv.ModRevision == end:
				for id := range r.due {
					if _, told := r.done[id]; !told || !gone[id] {
						t.Errorf("item %s was put but never completed", id)
					}
				}
				if len(r.due) < 20 || len(r.published) < 20 {
					t.Errorf("%d items and %d messages are too few for a meaningful check", len(r.due), len(r.published))
				}
				t.Logf("%d items put for sure, %d done, %d messages", len(r.due), len(gone), len(r.published))
				return
			case strings.HasPrefix(key, topicKey+"/log/") && e.IsCreate():
				seq, _, _ := strings.Cut(id, "-")
				n, err := strconv.ParseInt(seq, 16, 64)
				if told, ok := r.published[n]; err != nil || ok && told != string(e.Kv.Value) {
					t.Errorf("message %d is %q; its publisher reported %q (%v)", n, e.Kv.Value, told, err)
				}
				if other, twice := values["topic "+string(e.Kv.Value)]; twice {
					t.Errorf("%q was published as %s and as %s", e.Kv.Value, other, seq)
				}
				values["topic "+string(e.Kv.Value)] = seq
			case !strings.HasPrefix(key, queueKey+"/") || e.Kv.Lease != 0:
			case strings.HasPrefix(key, queueKey+"/items/") && e.Type == clientv3.EventTypeDelete:
				gone[id] = true
			case gone[id] && e.Type == clientv3.EventTypePut:
				t.Errorf("revision %d puts %s, though the item was done", e.Kv.ModRevision, key)
			case e.Type == clientv3.EventTypePut && (strings.HasPrefix(key, queueKey+"/ready/") || strings.HasPrefix(key, queueKey+"/held/")):
				value := string(e.Kv.Value[bytes.LastIndexByte(e.Kv.Value, ' ')+1:])
				if other, put := values[value]; put && other != id {
					t.Errorf("%q was put as %s and as %s", value, other, id)
				}
				values[value] = id
			}
		}
	}
	t.Fatal("the watch of the queue's history ended")
}
