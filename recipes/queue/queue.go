package queue

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/dispatch"
	"github.com/musterhq/muster/recipes/internal/expiry"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrFull: the queue has as many items as [WithMaxDepth] allows.
	ErrFull = errors.New("queue: full")
	// ErrNotHeld: the item was given back meanwhile, because its consumer's session or its time for work had ended.
	ErrNotHeld = errors.New("queue: item not held any more")
	// ErrSettled is the cause of an item's context after Ack or Nack.
	ErrSettled = errors.New("queue: item acked or given back")
	// ErrOverdue is the cause of an item's context after [WithWorkTime].
	ErrOverdue = errors.New("queue: time for work is over")
	// ErrClosed: the consumer is closed.
	ErrClosed = errors.New("queue: consumer is closed")
)

// DefaultMaxAttempts is how often an item is claimed before it is a dead letter.
const DefaultMaxAttempts = 10

// Option changes a Queue. All clients of a queue should name the same ones.
type Option struct{ apply func(*Queue) }

// WithMaxAttempts sets how often an item is claimed before it is a dead letter; 0 is without end.
// The limit of the consumer that made the last claim decides.
func WithMaxAttempts(n int) Option {
	return Option{func(q *Queue) { q.maxAttempts, q.hasMaxAttempts = n, true }}
}

// WithMaxDepth has Put refuse what would make more than n items, dead letters not counted.
func WithMaxDepth(n int) Option { return Option{func(q *Queue) { q.maxDepth = n }} }

// WithStrictOrder serves items exactly in order. See the package comment.
func WithStrictOrder() Option { return Option{func(q *Queue) { q.strict = true }} }

// WithWorkTime takes an item away from a consumer that neither acks nor extends it in time, though its session lives on:
// for work that can hang. Without it an item may be worked at for as long as the session lasts.
func WithWorkTime(d time.Duration) Option { return Option{func(q *Queue) { q.workTime = d }} }

// Queue is a queue by name, for producers and operators; consumers [Queue.Join] it.
// Goroutines that share a Queue share transactions, which is faster than one Queue each.
type Queue struct {
	client *sdk.Client
	prefix string // NAME/
	leases *expiry.Leases
	merger merger
	member *dispatch.Client

	dealHalvings atomic.Int32 // how often a member has refused a hand-over as too large
	substituting atomic.Bool  // a waiter is dealing in place of the keeper

	maxAttempts, maxDepth int
	hasMaxAttempts        bool // WithMaxAttempts was given
	strict                bool
	workTime              time.Duration

	mu struct {
		sync.Mutex
		rev     int64 // the newest revision of the store that was seen
		seen    time.Time
		history string // that rev belongs to
	}
}

// New names a queue; nothing is sent yet. A slash at the end of name makes no difference.
func New(c *sdk.Client, name string, opts ...Option) *Queue {
	q := &Queue{client: c, prefix: strings.TrimSuffix(name, "/") + "/", leases: expiry.New(c), maxAttempts: DefaultMaxAttempts}
	q.merger.client, q.member = c, dispatch.NewClient(c, q.prefix)
	for _, o := range opts {
		o.apply(q)
	}
	return q
}

func (q *Queue) describe(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("queue %s: %w", strings.TrimSuffix(q.prefix, "/"), err)
}

// unresolved reports whether a write should be repeated: the error is transient, or it followed an
// attempt with an unknown outcome, which only a repetition can clarify.
func unresolved(err error) bool {
	return sdk.IsTransient(err) || errors.Is(err, sdk.ErrUnknownOutcome)
}

// saw notes a revision the store has reached.
func (q *Queue) saw(rev int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if history := q.client.History(); history != q.mu.history { // a new history may have lower revisions
		q.mu.rev, q.mu.history = 0, history
	}
	q.mu.rev, q.mu.seen = max(q.mu.rev, rev), time.Now()
}

// known is the newest revision seen, and whether that is recent enough to give a new item its place.
func (q *Queue) known() (rev int64, recent bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mu.rev, time.Since(q.mu.seen) < time.Second && q.mu.history == q.client.History()
}
