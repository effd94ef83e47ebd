package topic

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// A position is the state of the topic in a member's last response. If the response to the next
// request is lost, the member searches for its messages from there.
type position struct {
	*musterpb.SequencePosition
	history  string // the history ID that it belongs to
	received time.Time
}

// append asks the store to number, write and trim. Its results are those of attempt.
func (t *Topic) append(ctx context.Context, first *call, e entry) (int64, error) {
	request := &musterpb.AppendRequest{
		Prefix: []byte(t.prefix), Values: e.Values, Nonce: rand.Uint32(), Lease: e.Lease,
		MaxCount: max(e.MaxCount, 0), MaxBytes: max(e.MaxBytes, 0),
	}
	var r *musterpb.AppendResponse
	err := t.locate(ctx)
	if err == nil {
		request.Since = t.position.SequencePosition
		r, err = t.exchange(ctx, request)
	}

	var seq int64
	switch {
	case r.GetAppended():
		seq = r.GetPosition().GetLast()
		if t.last == 0 {
			t.last = request.GetSince().GetLast()
		}
		t.hasRivals = seq != t.last+int64(len(e.Values))
		return seq, nil
	case err == nil, errors.Is(err, errNewHistory): // the position was out of date
		return 0, nil
	case errors.Is(err, sdk.ErrUnknownOutcome):
		if seq, err = t.resolve(ctx, request); seq > 0 || err != nil {
			return seq, err
		}
	case strings.Contains(err.Error(), sequence.ErrUnrelated.Error()):
		return 0, fmt.Errorf("%w: %w", waitqueue.ErrUnrelated, err)
	case !errors.Is(err, sdk.ErrTooManyRequests):
		return 0, err
	}

	if !first.pace.Lost(ctx, 0, false) {
		return 0, errors.Join(context.Cause(ctx), err)
	}
	return 0, nil
}

// locate asks for the topic's position, unless the known one is close enough to resolve a lost
// response. An old position is, if nobody else publishes.
func (t *Topic) locate(ctx context.Context) error {
	p := t.position
	isBehind := t.hasRivals && time.Since(p.received) > idleTime
	if p.SequencePosition != nil && p.history == t.client.History() && !isBehind {
		return nil
	}
	_, err := t.exchange(ctx, &musterpb.AppendRequest{Prefix: []byte(t.prefix)})
	return err
}

// resolve finds out whether an unanswered request was executed, and makes sure that it no longer
// can be. Its results are those of attempt.
func (t *Topic) resolve(ctx context.Context, lost *musterpb.AppendRequest) (int64, error) {
	asking := ctx
	if ctx.Err() != nil {
		// A caller who has given up still gets an answer, unless the cluster is slow. It is slower
		// while others publish.
		grace := interruptDelay
		if t.hasRivals {
			grace = ctxutil.Grace
		}
		var cancel context.CancelFunc
		asking, cancel = context.WithTimeout(context.WithoutCancel(ctx), grace)
		defer cancel()
	}

	t.position = position{}
	digest := sha256.Sum256(lost.GetValues()[0])
	r, _, err := outcome.Do(asking, func() (*musterpb.ResolveResponse, error) {
		return musterpb.NewSequenceClient(t.client.Conn()).Resolve(asking, &musterpb.ResolveRequest{
			Prefix: lost.GetPrefix(), Nonce: lost.GetNonce(), Since: lost.GetSince(),
			Count: int64(len(lost.GetValues())), Digest: digest[:],
		})
	})
	switch {
	case err != nil:
		if asking != ctx {
			err = errors.Join(ctx.Err(), context.Cause(ctx))
		}
		err = fmt.Errorf("%w: then %w", sdk.ErrUnknownOutcome, err)
		return 0, &unresolved{err, func(ctx context.Context) (int64, error) { return t.resolve(ctx, lost) }}
	case r.GetOutcome() == musterpb.ResolveResponse_APPENDED:
		return r.GetLast(), nil
	case r.GetOutcome() == musterpb.ResolveResponse_NOT_APPENDED:
		return 0, nil
	}
	return 0, errNoEvidence
}
