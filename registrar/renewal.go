package registrar

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

// Calls wait for a slow member. So that this delays neither health reports nor the lease, a renewal
// runs beside the agent's other calls.

// reportEvery is how often the agent looks for changes of health while it waits for a renewal.
const reportEvery = 500 * time.Millisecond

// A renewal is one request to renew a lease.
type renewal struct {
	lease  int64
	sent   time.Time
	cancel context.CancelFunc
	done   chan struct{} // closed when the fields below are set
	ttl    time.Duration
	audit  pulse.Audit
	err    error
}

// startRenewal returns the pending renewal of the current lease, and starts one if there is none.
func (a *agent) startRenewal(ctx context.Context, now time.Time) *renewal {
	if a.renewal != nil && a.renewal.lease == a.lease {
		return a.renewal
	}
	a.dropRenewal()

	r := &renewal{lease: a.lease, sent: now, done: make(chan struct{})}
	ctx, r.cancel = a.withTimeout(a.withAudit(ctx, &r.audit), a.timeout())
	ctx, cancel := context.WithTimeout(ctx, max(a.timeout(), a.ttl/2)) // leaves time for another member
	go func() {
		defer close(r.done)
		defer cancel()
		l, err := a.store.KeepAlive(ctx, r.lease)
		r.ttl, r.err = l.TTL, err
	}()
	a.renewal = r
	return r
}

// dropRenewal ends the pending renewal, if there is one.
func (a *agent) dropRenewal() {
	if r := a.renewal; r != nil {
		r.cancel()
		<-r.done
		a.renewal = nil
	}
}

// noteRenewal applies the result of a successful renewal.
func (a *agent) noteRenewal(r *renewal) {
	a.dropRenewal()
	if r.ttl > 0 {
		a.grantedTTL = r.ttl
	}
	a.renewAt = r.sent.Add(renewAfter(a.grantedTTL, a.random()))
	a.renewals++
}

// renew renews the lease. If that is slow, it calls meanwhile, which may be nil, at intervals.
func (a *agent) renew(ctx context.Context, now func() time.Time, meanwhile func()) error {
	a.audit = pulse.Audit{}
	if a.historyChanged() {
		return errNewHistory
	}
	if a.renewal != nil && chanutil.IsClosed(a.renewal.done) {
		a.dropRenewal() // its result is old
	}

	r := a.startRenewal(ctx, now())
	for meanwhile != nil && !chanutil.IsClosed(r.done) {
		select {
		case <-r.done:
		case <-time.After(reportEvery):
			meanwhile()
		}
	}
	<-r.done

	err := a.noteResult(r.err)
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return errLeaseDenied
	}
	if err == nil && a.renewal == r { // a call of meanwhile may have noted it already
		a.noteRenewal(r)
	}
	a.audit = r.audit
	return err
}

// renewDuring runs a call, and renews the lease if that becomes due meanwhile. It leaves a refused
// renewal to the next pass.
func (a *agent) renewDuring(ctx context.Context, call func() error) error {
	if a.lease == 0 {
		return call()
	}

	result := make(chan error, 1)
	go func() { result <- call() }()
	for {
		select {
		case err := <-result:
			return err
		case <-time.After(max(time.Until(a.renewAt), reportEvery)):
		}

		r := a.startRenewal(ctx, time.Now())
		select {
		case err := <-result:
			return err
		case <-r.done:
		}
		switch {
		case r.err == nil:
			a.noteRenewal(r)
		case sdk.IsTransient(r.err):
			a.dropRenewal()
		default:
			return <-result
		}
	}
}
