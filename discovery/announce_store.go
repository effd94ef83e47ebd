package discovery

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

// firstPatience is how long the first attempt of a request stays with a silent member.
const firstPatience = 2 * time.Second

// A persistentStore is the store of an Announcement. The client itself never repeats a write that
// may have been executed, so one frozen member would use up the caller's time. A registration's
// writes are conditional on the stored record, which makes them safe to repeat.
type persistentStore struct{ client *sdk.Client }

func (p persistentStore) Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	return persist(ctx, p.client, func(ctx context.Context) (sdk.GetResult, error) {
		return p.client.Get(ctx, key, opts...)
	})
}

func (p persistentStore) Txn(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	return persist(ctx, p.client, func(ctx context.Context) (sdk.TxnResult, error) { return p.client.Txn(ctx, t) })
}

// persist repeats a request until a member answers it or ctx ends. Without a deadline, the client's
// timeout applies to all attempts together.
//
// The attempts are background requests, which leave a silent member but wait for a slow one. With
// etcd they simply time out, so each gets twice as long as the one before.
func persist[T any](ctx context.Context, c *sdk.Client, send func(context.Context) (T, error)) (T, error) {
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(clientinfo.Timeout(c.Conn()))
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()

	patience := min(firstPatience, max(time.Until(deadline)/2, firstPatience/2))
	for backoff := retry.Jittered(20*time.Millisecond, time.Second); ; {
		r, err := send(clientinfo.Background(ctx, patience))
		unanswered := errors.Is(err, sdk.ErrUnknownOutcome) || errors.Is(err, sdk.ErrUnavailable)
		if !unanswered || !sdk.IsTransient(err) || !backoff.Wait(ctx) {
			return r, err
		}
		patience = min(2*patience, clientinfo.MaxWait)
	}
}
