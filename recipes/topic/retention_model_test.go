package topic_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// limits are the options of one publisher.
type limits struct {
	count, bytes int64
	age          time.Duration
}

// dropMarks removes the marks from the tail of the topic "t".
func dropMarks(ctx context.Context, c *sdk.Client) error {
	r, err := c.Get(ctx, "t/tail")
	kv, ok := r.First()
	if !ok {
		return err
	}

	tail, err := sequence.ParseTail(kv.Value)
	if err != nil {
		return err
	}
	tail.Marks = nil
	_, err = c.Put(ctx, kv.Key, tail.AppendTo(nil))
	return err
}

func (r *rig) list(prefix string) []sdk.KV {
	res, err := r.store.Get(r.Context(), prefix, sdk.WithPrefix())
	r.is(err, nil)
	return res.KVs
}

func sizeOf(log []sdk.KV) (n int64) {
	for _, kv := range log {
		n += int64(len(kv.Value))
	}
	return n
}

// A publisher is a client with its own options.
type publisher struct {
	limits
	topic *topic.Topic
}

func newPublisher(c *sdk.Client, choice byte) publisher {
	l := limits{
		count: []int64{0, 0, 8, 30}[choice%4],
		bytes: []int64{0, 0, 7, 400, 400, 1000, 1000, 1 << 40}[choice/4%8],
		age:   []time.Duration{0, 0, shortAge, time.Hour}[choice/32%4],
	}
	opts := []topic.Option{topic.WithMaxCount(l.count), topic.WithMaxBytes(l.bytes), topic.WithMaxAge(l.age)}
	return publisher{l, topic.New(c, "t", opts...)}
}

// shortAge is longer than all publications of a history take, so messages expire only between them.
const shortAge = 20 * time.Second

// publish publishes the values, and compares what remains with what the limits allow.
func (p publisher) publish(r *rig, values [][]byte) error {
	before := r.list("t/log/")
	if _, err := p.topic.Publish(r.Context(), values...); err != nil {
		return err
	}
	got := r.list("t/log/")
	if len(got) < len(values) {
		return fmt.Errorf("only %d messages remain", len(got))
	}

	want := slices.Concat(before, got[len(got)-len(values):])
	exceeds := func() bool {
		return (p.count > 0 && int64(len(want)) > p.count) || (p.bytes > 0 && sizeOf(want) > p.bytes)
	}
	for len(want) > len(values) && exceeds() {
		want = want[1:]
	}
	slack := p.bytes / 8
	if sizeOf(want) < p.bytes-slack && len(want) == len(before)+len(values) {
		slack = 0
	}
	if len(got) > len(want) || sizeOf(want)-sizeOf(got) > slack {
		return fmt.Errorf("%d messages of %d bytes remain, want %d of %d",
			len(got), sizeOf(got), len(want), sizeOf(want))
	}
	return nil
}

func (p *publisher) step(r *rig, h *modeltest.History, s modeltest.Step) error {
	values := make([][]byte, []int{1, 1, 3, 20}[s[2]%4])
	for i := range values {
		values[i] = make([]byte, int(s[3])*(i+1)%[]int{10, 30, 30, 200}[s[2]/4%4])
	}

	switch s[0] % 32 {
	case 0, 1, 2, 3:
		*p = newPublisher(r.store, s[2])
		h.Logf("a publisher changes to %+v", p.limits)
	case 4, 5:
		h.Logf("messages expire")
		pass(shortAge + 5*time.Second)
	case 6:
		h.Logf("an earlier release leaves an entry in its inbox")
		r.set("t/inbox/0", `{"version":1,"values":["eA=="]}`)
	case 7:
		h.Logf("the topic is deleted")
		r.remove("t/")
	case 8:
		h.Logf("the tail is as an early release stored it")
		return dropMarks(r.Context(), r.store)
	default:
		h.Logf("publish %d with %+v", len(values), p.limits)
		return p.publish(r, values)
	}
	return nil
}

func TestRetentionMatchesTheModel(t *testing.T) { onBothRoutes(t, checkRetention) }

func checkRetention(t *testing.T, held bool) {
	modeltest.Check(t, modeltest.Size{Steps: 60, Runs: 15}, func(t *testing.T, h *modeltest.History) (err error) {
		synctest.Test(t, func(t *testing.T) {
			r := &rig{T: t, store: openMember(t, held).Client(t)}
			var all [3]publisher
			for s, ok := h.Next(); ok; s, ok = h.Next() {
				p := &all[s[1]%3]
				if p.topic == nil {
					*p = newPublisher(r.store, s[3])
				}
				if err = p.step(r, h, s); err != nil {
					return
				}
			}
		})
		return err
	})
}
