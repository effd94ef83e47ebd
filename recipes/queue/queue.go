package queue

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/recipes/internal/expiry"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrFull reports that a Put would exceed [WithMaxDepth].
	ErrFull = errors.New("queue: full")
	// ErrNotHeld reports that the claim on an item has ended, for example because its session or
	// its work time expired.
	ErrNotHeld = errors.New("queue: item is no longer held")
	// ErrSettled is the cause that [Item.Context] reports after Ack or Nack.
	ErrSettled = errors.New("queue: item was already acked or nacked")
	// ErrOverdue is the cause that [Item.Context] reports after the time set by [WithWorkTime].
	ErrOverdue = errors.New("queue: work time exceeded")
	// ErrClaimed reports that an item cannot be canceled, because a consumer has claimed it.
	ErrClaimed = errors.New("queue: item is claimed")
	// ErrPermanent marks a handler's error that no retry can cure. See [Permanent].
	ErrPermanent = errors.New("queue: permanent failure")
	// ErrClosed reports that the consumer is closed.
	ErrClosed = errors.New("queue: consumer is closed")
	// ErrRemoved reports that the consumer's keys were deleted, usually with the whole queue.
	ErrRemoved = errors.New("the consumer's key was deleted; join the queue again")
)

// DefaultMaxAttempts is the default for [WithMaxAttempts].
const DefaultMaxAttempts = 10

// An Option configures a Queue. All clients of a queue should use the same options.
type Option option.Of[Queue, hold.OneClaim]

// WithMaxAttempts sets the number of attempts after which an item becomes a dead letter. Zero means
// no limit. The limit of the consumer that made the last claim applies.
func WithMaxAttempts(n int) Option {
	return option.New[Option](func(q *Queue) { q.maxAttempts, q.hasMaxAttempts = n, true })
}

// WithMaxDepth makes Put return [ErrFull] if the queue would have more than n items, not counting
// dead letters.
func WithMaxDepth(n int) Option {
	return option.New[Option](func(q *Queue) { q.maxDepth = n })
}

// WithStrictOrder delivers items in exact order, at a cost in throughput. See the package comment.
func WithStrictOrder() Option {
	return option.New[Option](func(q *Queue) { q.strict = true })
}

// WithWorkTime makes the queue requeue an item that is not acked or extended within d, even if the
// consumer's session is alive. Use it for work that can hang. By default a claim lasts as long as
// the session. From its second attempt on, such an item is delayed as by [Work].
func WithWorkTime(d time.Duration) Option {
	return option.New[Option](func(q *Queue) { q.workTime = d })
}

// A Queue is a named work queue. Producers and operators use it directly; consumers call
// [Queue.Join]. Sharing one Queue among goroutines is faster than giving each its own, because
// their operations are then combined into shared transactions.
type Queue struct {
	client *sdk.Client
	prefix string // the queue's name followed by a slash
	leases *expiry.Leases
	merger merger
	member *dispatch.Client

	dueSearch *hold.DueSearch
	oneClaim  bool // see hold.OneClaim

	dispatchHalvings atomic.Int32 // how many times the batch limit was halved after a rejection
	substituting     atomic.Bool  // a waiting consumer is acting as the dispatcher

	maxAttempts, maxDepth int
	hasMaxAttempts        bool // WithMaxAttempts was given
	strict                bool
	workTime              time.Duration

	mu struct {
		sync.Mutex
		rev     int64 // the newest revision of the store that was seen
		seen    time.Time
		history string // history ID that rev belongs to
	}
}

// New returns the queue with the given name. It sends no request. A trailing slash in name is
// ignored.
func New(c *sdk.Client, name string, opts ...Option) *Queue {
	q := &Queue{client: c, prefix: strings.TrimSuffix(name, "/") + "/", leases: expiry.New(c), maxAttempts: DefaultMaxAttempts}
	q.merger.client, q.member = c, dispatch.NewClient(c, q.prefix)
	q.dueSearch = option.Apply(q, opts).Search
	q.oneClaim = q.dueSearch != nil
	if !q.oneClaim {
		q.dueSearch = new(hold.DueSearch)
	}
	return q
}

func (q *Queue) describe(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("queue %s: %w", strings.TrimSuffix(q.prefix, "/"), err)
}

// unresolved reports whether a write should be retried. That is the case if err is transient or the
// write's outcome is unknown. Only a retry can reveal an unknown outcome.
func unresolved(err error) bool {
	return sdk.IsTransient(err) || errors.Is(err, sdk.ErrUnknownOutcome)
}

func (q *Queue) observeRevision(rev int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	// Start over if the cluster was restored or replaced, because its revisions may be lower.
	if history := q.client.History(); history != q.mu.history {
		q.mu.rev, q.mu.history = 0, history
	}
	q.mu.rev, q.mu.seen = max(q.mu.rev, rev), time.Now()
}

// lastRevision returns the newest revision that the queue has seen. It also reports whether that
// revision was seen recently enough to be used for ordering a new item.
func (q *Queue) lastRevision() (rev int64, recent bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mu.rev, time.Since(q.mu.seen) < time.Second && q.mu.history == q.client.History()
}
