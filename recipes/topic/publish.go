package topic

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/recipes/internal/contest"
	"github.com/musterhq/muster/sdk"
)

// maxBatch limits the messages of one Publish. Members allow 128 operations per transaction by
// default.
const maxBatch = 100

// Publish appends messages atomically and returns the sequence number of the last one. It blocks
// until they are committed. It returns [ErrTooMany] for more than 100 messages. After
// sdk.ErrUnknownOutcome the messages may have been published.
//
// Concurrent calls on one Topic share writes, so goroutines should share the Topic.
func (t *Topic) Publish(ctx context.Context, values ...[]byte) (int64, error) {
	if len(values) > maxBatch {
		return 0, t.describe(fmt.Errorf("%w: %d; publish %d at most", ErrTooMany, len(values), maxBatch))
	}
	caller, known := clientinfo.Caller(ctx, t.client.Conn())
	seq, err := t.do(&call{ //nolint:contextcheck // the call holds ctx, because another goroutine may write it
		ctx: ctx, values: values, size: entry{Values: values}.size(), done: make(chan struct{}),
		caller: caller, alone: !known || len(values) == 0, pace: contest.New(),
	})
	return seq, t.describe(err)
}

// An entry is the messages of one write, and their limits.
type entry struct {
	Values             [][]byte
	Lease              int64
	MaxCount, MaxBytes int64
}

func (e entry) size() (n int64) {
	for _, v := range e.Values {
		n += int64(len(v))
	}
	return n
}

// An unresolved is the error of an attempt whose outcome is unknown. It matches
// sdk.ErrUnknownOutcome.
type unresolved struct {
	error
	// resolve continues to find out the outcome. Its results are those of the attempt.
	resolve func(context.Context) (int64, error)
}

func (u *unresolved) Unwrap() error { return u.error }

// attempt tries once to publish e, which begins with the messages of the call first. It returns the
// sequence number of e's last message, or 0 and no error if e should be tried again.
func (t *Topic) attempt(ctx context.Context, first *call, e entry) (seq int64, err error) {
	if len(e.Values) == 0 {
		return t.last, nil
	}
	if t.maxAge > 0 {
		grain := max(t.maxAge/10, time.Second)
		if e.Lease, err = t.leases.Lease(ctx, len(e.Values), t.maxAge, grain); err != nil {
			return 0, err
		}
	}

	seq, err = t.route(ctx, first, e)
	// If the write certainly failed because the lease has expired, the next attempt gets a new one.
	if errors.Is(err, sdk.ErrLeaseNotFound) && !errors.Is(err, sdk.ErrUnknownOutcome) {
		return 0, nil
	}
	return seq, err
}

// route lets the store append e, or makes a conditional write if the store cannot do that. Its
// results are those of attempt.
func (t *Topic) route(ctx context.Context, first *call, e entry) (int64, error) {
	cluster := binding.Of(t.client.Conn()).Current()
	if isEtcd := cluster.Known() && !cluster.History.Known(); t.unsupported.IsZero() && !isEtcd {
		seq, err := t.append(ctx, first, e)
		if status.Code(err) != codes.Unimplemented || errors.Is(err, sdk.ErrUnknownOutcome) {
			return seq, err
		}
		t.unsupported, t.position = time.Now(), position{}
	}

	seq, err := t.compete(ctx, first, e)
	// A conditional write costs no more than an append, so only a conflict is a reason to ask again.
	if seq == 0 && err == nil && time.Since(t.unsupported) > idleTime {
		t.unsupported = time.Time{}
	}
	return seq, err
}
