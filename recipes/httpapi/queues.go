package httpapi

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/option"
	holding "github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

type queuedItem struct {
	ID string `json:"id"`
}

type claimedItem struct {
	ID string `json:"id"`
	payload
	Attempt int `json:"attempt" doc:"The number of this delivery attempt, starting at 1."`
	hold
}

type queueStats struct {
	Ready   int64 `json:"ready" doc:"Items that can be claimed."`
	Working int64 `json:"working" doc:"Claimed items."`
	Delayed int64 `json:"delayed"`
	Dead    int64 `json:"dead" doc:"Dead letters."`

	Consumers int64    `json:"consumers" doc:"Live consumers. An HTTP worker counts while it waits or has a claim."`
	Oldest    float64  `json:"oldest_seconds" doc:"Time since the oldest ready item was put."`
	Waiting   *float64 `json:"waiting_seconds,omitempty" doc:"Longest wait of a ready item since it was due, if known."`

	Paused *queuePause `json:"paused,omitempty" doc:"Set while the queue is paused."`
}

func (c *call) queue(opts ...queue.Option) *queue.Queue {
	// If the request has no max_attempts parameter, a nack uses the limit that was set when the
	// item was claimed.
	if c.query.Has(maxAttempts.name) {
		opts = append(opts, queue.WithMaxAttempts(int(c.numbers[maxAttempts])))
	}
	return queue.New(c.cfg.Client, c.name, opts...)
}

func (c *call) stats(ctx context.Context) error {
	s, err := c.queue().Stats(ctx)
	if err != nil {
		return err
	}
	return c.respond(queueStats{
		Ready: s.Ready, Working: s.Working, Delayed: s.Delayed, Dead: s.Dead, Consumers: s.Consumers,
		Oldest: s.Oldest.Round(time.Millisecond).Seconds(), Waiting: c.waitingSeconds(ctx, s),
		Paused: pauseOf(s.Pause),
	}, nil)
}

// waitingSeconds returns nil if no member reports the time, because the counts are useful without
// it. etcd does not.
func (c *call) waitingSeconds(ctx context.Context, s queue.Stats) *float64 {
	if s.Ready == 0 {
		return new(0.0)
	}
	if c.cfg.WaitingTime == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, holding.WaitingTimeout)
	defer cancel()
	seconds, err := c.cfg.WaitingTime(ctx, c.name)
	if err != nil {
		return nil
	}
	return &seconds
}

func (c *call) put(ctx context.Context) error {
	ids, err := c.producers.get(ctx, c.name, int(c.numbers[maxDepth])).Put(ctx, queue.Message{
		Value: c.body, Priority: int8(c.numbers[priority]), Delay: c.duration(delay), DedupID: c.query.Get(dedupID.name),
	})
	if err != nil {
		return err
	}
	return c.respond(queuedItem{ids[0]}, nil)
}

// joinsAtOnce limits how many consumers may be joining one queue at the same time.
const joinsAtOnce = 16

// join joins the queue q as a consumer, but limits how many consumers may be joining at once. A
// joining consumer scans the queue for orphaned items if it sees only a few other consumers.
// Without the limit, all consumers in a burst would see few others, and all would scan.
func (c *call) join(ctx context.Context, q *queue.Queue, s *sdk.Session) (*queue.Consumer, error) {
	leave, err := c.joins.Enter(ctx, c.name)
	if err != nil {
		return nil, err
	}
	defer leave()
	return q.Join(ctx, s)
}

func (c *call) claim(ctx context.Context) error {
	search, ok := c.dueSearches.Get(c.name)
	if !ok {
		search = new(holding.DueSearch)
		c.dueSearches.Add(c.name, search)
	}
	q := c.queue(option.Internal[queue.Option](holding.OneClaim{Search: search}))
	err := c.grant(ctx, func(s *sdk.Session) (acquired, error) {
		consumer, err := c.join(ctx, q, s)
		if err != nil {
			return acquired{}, err
		}
		defer consumer.Close()
		items, err := await(ctx, c, func(ctx context.Context, wait bool) ([]*queue.Item, error) {
			if wait {
				return consumer.ClaimUpTo(ctx, 1)
			}
			items, err := consumer.TryClaim(ctx, 1)
			if err == nil && len(items) == 0 {
				err = errBusy
			}
			return items, err
		})
		if err != nil {
			return acquired{}, err
		}
		item := items[0]
		item.Detach() //nolint:contextcheck // closing has a time limit of its own
		if httpx.WantsEvents(c.q) {
			if item, err = q.Resume(ctx, s, item.ID); err != nil {
				return acquired{}, err
			}
		}
		value := payloadOf(item.Value)
		item.Value = nil // free the value; item is retained for as long as the claim lasts
		return acquired{
			response: &claimedItem{item.ID, value, item.Attempt, *holdOf(item.Token(), leaseOf(s), "")},
			verify:   item.Verify,
			abandon:  func(ctx context.Context) { abandonClaim(ctx, s, item) },
		}, nil
	})
	if errors.Is(err, errBusy) {
		if c.events.Started() {
			return errNoItem
		}
		return c.respond(nil, nil)
	}
	return err
}

// abandonClaim treats a closed connection like a nack. If it fails, the end of the lease returns
// the item.
func abandonClaim(ctx context.Context, s *sdk.Session, item *queue.Item) {
	asking, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	if _, err := s.Client().TimeToLive(asking, s.Lease(), false); errors.Is(err, sdk.ErrLeaseNotFound) {
		s.Orphan() // an ack or a nack has revoked the lease, so nothing is left to write
		return
	}

	if after := holding.RetryDelay(item.Attempt); after > 0 {
		_ = item.Nack(ctx, after, holding.ConnectionClosed)
	}
}

// withItem renews the lease named in the request, finds the item claimed under that lease, and
// passes the item to the callback.
func (c *call) withItem(ctx context.Context, do func(*sdk.Session, *queue.Item) error) error {
	s, err := sdk.NewSession(ctx, c.cfg.Client, sdk.WithSessionLease(c.numbers[lease]))
	if err != nil {
		return err
	}
	defer s.Orphan()
	item, err := c.queue().Resume(ctx, s, c.q.PathValue("id"))
	if err != nil {
		return err
	}
	return do(s, item)
}

func (c *call) renewItem(ctx context.Context) error {
	return c.withItem(ctx, func(s *sdk.Session, item *queue.Item) error {
		return c.respondRenewed(holdOf(item.Token(), leaseOf(s), ""), nil)
	})
}

func (c *call) ack(ctx context.Context) error {
	return c.withItem(ctx, func(s *sdk.Session, item *queue.Item) error { return c.finishItem(ctx, s, item.Ack(ctx)) })
}

func (c *call) nack(ctx context.Context) error {
	isPermanent := c.numbers[permanent] != 0
	if isPermanent && c.query.Has(nackDelay.name) {
		return httpx.Errorf(http.StatusBadRequest, "an item that fails permanently is not retried: omit delay")
	}

	return c.withItem(ctx, func(s *sdk.Session, item *queue.Item) error {
		if isPermanent {
			return c.finishItem(ctx, s, item.Fail(ctx, c.query.Get(reason.name)))
		}
		after := holding.RetryDelay(item.Attempt)
		if c.query.Has(nackDelay.name) {
			after = c.duration(nackDelay)
		}
		return c.finishItem(ctx, s, item.Nack(ctx, after, c.query.Get(reason.name)))
	})
}

func (c *call) finishItem(ctx context.Context, s *sdk.Session, err error) error {
	if err == nil {
		_ = s.Close(ctx) // if Close fails, the lease expires; it has no keys left
	}
	return c.respond(nil, err)
}
