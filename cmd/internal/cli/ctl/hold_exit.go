package ctl

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/sdk"
)

// releaseTime limits each of the requests that end a run.
const releaseTime = 5 * time.Second

// finishRun records how the job ended for "explain lock", and releases r by revoking its lease. That
// deletes the marker in the same revision as r's key, so the marker never holds the resource, and a
// lock needs no more writes than without it.
//
// It reports whether it has taken care of r. If ctl had to kill the job, r is lost, or the marker is
// refused, as in a full store, that is left to the recipe.
func (h *holder) finishRun(ctx context.Context, r held, stopped bool) bool {
	var exit explain.Exit
	if stopped {
		exit.End = explain.RunStopped
	}
	switch f, ok := errors.AsType[*failure](h.result); {
	case ok && errors.Is(f, errJobFailed):
		exit.Code = uint32(f.code)
	case errors.Is(h.result, errNotStarted):
		exit.End = explain.RunNotStarted
	case h.result != nil:
		return false
	}

	s, marker := hold.Session(r.Context()), exit.Marker(r.Key()) //nolint:contextcheck // only examined
	marking, cancel := releaseContext(ctx, s)
	defer cancel()
	result, err := h.client.Txn(marking, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(r.Key(), "=", r.Token().Revision)},
		Then: []sdk.Op{sdk.OpPut(marker, []byte(h.value), sdk.WithLease(s.Lease()))},
	})
	if !result.Succeeded && !sdk.IsTransient(err) && marking.Err() == nil {
		return false
	}

	revoking, cancel := releaseContext(ctx, s)
	defer cancel()
	err = s.Close(revoking)
	if errors.Is(err, sdk.ErrPermissionDenied) { // the job has attached a key of another user
		_, err = h.client.Txn(revoking, sdk.Txn{Then: []sdk.Op{sdk.OpDelete(marker), sdk.OpDelete(r.Key())}})
	}
	if err != nil {
		h.warnNotRevoked(s, err)
	}
	return true
}

// releaseContext returns the context for a request that ends the use of s, even after a signal.
func releaseContext(ctx context.Context, s *sdk.Session) (context.Context, context.CancelFunc) {
	ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	ctx, stop := context.WithTimeout(ctx, min(releaseTime, time.Until(s.Deadline())))
	return ctx, func() {
		stop()
		cancel()
	}
}
