package registrar

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

// Calls wait for a slow member. So that this delays neither health reports nor the lease, a renewal
// runs beside the reconciler's other calls.

// reportEvery is how often the reconciler looks for changes of health while it waits for a renewal.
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

// outlasts waits for the renewal to end, and reports whether it is still pending after d.
func (r *renewal) outlasts(d time.Duration) bool {
	select {
	case <-r.done:
		return false
	case <-time.After(d):
		return true
	}
}

// startRenewal returns the pending renewal of the current lease, and starts one if there is none.
func (h *leaseHolder) startRenewal(ctx context.Context, now time.Time) *renewal {
	if h.renewal != nil && h.renewal.lease == h.id {
		return h.renewal
	}
	h.dropRenewal()

	r := &renewal{lease: h.id, sent: now, done: make(chan struct{})}
	ctx, r.cancel = h.withTimeout(h.withAudit(ctx, &r.audit), h.timeout())
	ctx, cancel := context.WithTimeout(ctx, max(h.timeout(), h.ttl/2)) // leaves time for another member
	go func() {
		defer close(r.done)
		defer cancel()
		l, err := h.store.KeepAlive(ctx, r.lease)
		r.ttl, r.err = l.TTL, err
	}()
	h.renewal = r
	return r
}

// dropRenewal ends the pending renewal, if there is one.
func (h *leaseHolder) dropRenewal() {
	if r := h.renewal; r != nil {
		r.cancel()
		<-r.done
		h.renewal = nil
	}
}

// noteRenewal applies the result of a successful renewal.
func (h *leaseHolder) noteRenewal(r *renewal) {
	h.dropRenewal()
	if r.ttl > 0 {
		h.grantedTTL = r.ttl
	}
	h.renewAt = r.sent.Add(renewAfter(h.grantedTTL, h.random()))
	h.renewals++
}

// beginRenewal returns a pending renewal, which the caller must pass to finishRenewal. The caller
// may make other calls in between.
func (h *leaseHolder) beginRenewal(ctx context.Context, now time.Time) (*renewal, error) {
	h.audit = pulse.Audit{}
	if h.historyChanged() {
		return nil, errNewHistory
	}
	if h.renewal != nil && chanutil.IsClosed(h.renewal.done) {
		h.dropRenewal() // its result is old
	}
	return h.startRenewal(ctx, now), nil
}

// finishRenewal waits for r and applies its result.
func (h *leaseHolder) finishRenewal(r *renewal) error {
	<-r.done

	err := h.noteResult(r.err)
	if isLeaseDenial(err) {
		return errLeaseDenied
	}
	if err == nil && h.renewal == r { // another call may have noted it already
		h.noteRenewal(r)
	}
	h.audit = r.audit
	return err
}

// renew renews the lease and waits for the result.
func (h *leaseHolder) renew(ctx context.Context, now time.Time) error {
	r, err := h.beginRenewal(ctx, now)
	if err != nil {
		return err
	}
	return h.finishRenewal(r)
}

// renewExtra is like renew, but leaves the time of the next renewal unchanged if that is still
// to come. Otherwise frequent calls would keep postponing the regular renewal, after which the
// reconciler verifies the keys.
func (h *leaseHolder) renewExtra(ctx context.Context, now func() time.Time) error {
	renewAt := h.renewAt
	if err := h.renew(ctx, now()); err != nil {
		return err
	}
	if now().Before(renewAt) {
		h.renewAt = renewAt
	}
	return nil
}

// isDue reports whether the lease is due for renewal.
func (h *leaseHolder) isDue(now time.Time) bool { return !now.Before(h.renewAt) }

// makeDue makes the lease due for renewal at once.
func (h *leaseHolder) makeDue() { h.renewAt = time.Time{} }

// renewDuring runs a call, and renews the lease if that becomes due meanwhile. It leaves a refused
// renewal to the next pass.
func (h *leaseHolder) renewDuring(ctx context.Context, call func() error) error {
	if h.id == 0 {
		return call()
	}

	result := make(chan error, 1)
	go func() { result <- call() }()
	for {
		select {
		case err := <-result:
			return err
		case <-time.After(max(time.Until(h.renewAt), reportEvery)):
		}

		r := h.startRenewal(ctx, time.Now())
		select {
		case err := <-result:
			return err
		case <-r.done:
		}
		switch {
		case r.err == nil:
			h.noteRenewal(r)
		case sdk.IsTransient(r.err):
			h.dropRenewal()
		default:
			return <-result
		}
	}
}

// renewAfter returns the time until a lease is renewed: a third of its TTL, ±10 %.
func renewAfter(ttl time.Duration, random float64) time.Duration {
	return time.Duration(float64(ttl) / 3 * (0.9 + 0.2*random))
}

// withAudit returns the context for a renewal, which stores its audit in into. For
// `muster agent`, the audit also has the revisions of the host's record and address.
func (h *leaseHolder) withAudit(ctx context.Context, into *pulse.Audit) context.Context {
	if !h.auditsHost() {
		return pulse.WithAudit(ctx, into)
	}
	return pulse.WithAudit(ctx, into, hostrecord.HostKey(h.owner), hostrecord.AddressKey(h.owner))
}

func (h *leaseHolder) auditsHost() bool { return h.keepLease && enroll.IsNodeName(h.owner) }

// hostRevisions returns what the last audit says about the host's keys.
func (h *leaseHolder) hostRevisions() hostrecord.Revisions {
	known := h.audit.Revision != 0 && h.auditsHost()
	return hostrecord.Revisions{Known: known, Record: h.audit.Named[0], Address: h.audit.Named[1]}
}
