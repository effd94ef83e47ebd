package registrar

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/sdk"
)

const noSpaceRemedy = "compact the store or raise --quota-backend-bytes; 'muster ctl doctor' shows what uses the space"

// rejection records that the store refused a write for one instance.
type rejection struct {
	overQuota bool          // the cause is the quota on a prefix
	problem   string        // names the instance, the cause and the remedy
	offered   desiredRecord // the rejected record; a changed record is tried without backoff
	noSpace   bool
	failures  int
	retryAt   time.Time
}

// isRejection reports whether the store refused a request because of its content. If so, a request
// for other instances may still succeed.
func isRejection(err error) bool {
	switch {
	case errors.Is(err, sdk.ErrUnauthenticated), errors.Is(err, sdk.ErrTooManyRequests), errors.Is(err, sdk.ErrUnknownOutcome):
		return false
	case errors.Is(err, sdk.ErrPermissionDenied), errors.Is(err, sdk.ErrNoSpace),
		errors.Is(err, discovery.ErrInvalid), errors.Is(err, discovery.ErrContention):
		return true
	}
	code := status.Code(err)
	return code == codes.InvalidArgument || code == codes.ResourceExhausted
}

// describeRejection returns the line for the log and the status. It omits the member's address, so
// that the line is the same at each attempt.
func describeRejection(ref discovery.Ref, w desiredRecord, err error) string {
	cause := err.Error()
	if e, ok := errors.AsType[*sdk.Error](err); ok {
		cause = e.Status.Message()
	}
	switch service := (discovery.Ref{NS: ref.NS, Svc: ref.Svc}); {
	case errors.Is(err, sdk.ErrPermissionDenied):
		const grant = "'muster ctl role grant-permission ROLE readwrite %s --prefix'"
		cause = fmt.Sprintf("permission denied: run "+grant+" and "+grant, service.InstanceKey(), service.HealthKey())
	case errors.Is(err, sdk.ErrQuotaExceeded):
		// the member's message includes the prefix, usage, limit and remedy
	case errors.Is(err, sdk.ErrNoSpace):
		cause = "the store's quota is used up: " + noSpaceRemedy
	case status.Code(err) != codes.Unknown:
		cause = fmt.Sprintf("%s: the instance's record is %d bytes long: shorten its tags and metadata, or raise the members' --max-request-bytes",
			cause, len(w.instance.Encode()))
	}
	return fmt.Sprintf("%s cannot be stored: %s", ref, cause)
}

// isolate calls the function "do" for refs. If the store rejects the call, isolate bisects refs to
// find the instances that cause the rejection, and passes each of them to the function "rejected".
// It returns any other error.
func (a *agent) isolate(
	ctx context.Context, refs []discovery.Ref, now func() time.Time,
	do func([]discovery.Ref) error, rejected func(discovery.Ref, error),
) error {
	if len(refs) == 0 {
		return nil
	}
	err := do(refs)
	if simbug.On(simbug.RefusalBlocksHost) {
		if !errors.Is(err, sdk.ErrNoSpace) {
			return err
		}
	}
	if err == nil || !isRejection(err) {
		return err
	}
	// Renew the lease to find out whether it caused the permission error. Also renew it if the
	// renewal has become due during a long bisection.
	if errors.Is(err, sdk.ErrPermissionDenied) && !a.leaseChecked || !now().Before(a.renewAt) {
		a.leaseChecked = true
		renewAt := a.renewAt
		if err := a.renew(ctx, now); err != nil {
			return err
		}
		if now().Before(renewAt) {
			a.renewAt = renewAt // frequent permission errors must not postpone a.verify
		}
	}
	if len(refs) == 1 {
		rejected(refs[0], err)
		return nil
	}
	if err := a.isolate(ctx, refs[:len(refs)/2], now, do, rejected); err != nil {
		return err
	}
	return a.isolate(ctx, refs[len(refs)/2:], now, do, rejected)
}

// retryBudget bounds the time that one pass spends on instances that were rejected before.
const retryBudget = 250 * time.Millisecond

// write calls the function "do" for refs, and records the instances that the store rejects. A
// previously rejected instance is retried in a separate call after all others, once its backoff has
// passed. If its desired state has changed, it is instead written together with the others.
func (a *agent) write(
	ctx context.Context, desired map[discovery.Ref]desiredRecord, refs []discovery.Ref, now func() time.Time, do func([]discovery.Ref) error,
) error {
	var fresh, retries []discovery.Ref
	for _, ref := range refs {
		switch r := a.rejected[ref]; {
		case r == nil || !r.offered.same(desired[ref]):
			fresh = append(fresh, ref)
		case !now().Before(r.retryAt):
			retries = append(retries, ref)
		}
	}
	rejected := func(ref discovery.Ref, err error) { a.reject(ref, desired[ref], err, now()) }
	if err := a.isolate(ctx, fresh, now, do, rejected); err != nil {
		return err
	}
	slices.SortStableFunc(retries, func(x, y discovery.Ref) int { return a.rejected[x].retryAt.Compare(a.rejected[y].retryAt) })
	for deadline := now().Add(retryBudget); len(retries) > 0 && now().Before(deadline); retries = retries[1:] {
		if err := a.isolate(ctx, retries[:1], now, do, rejected); err != nil {
			return err
		}
	}
	return nil
}

// reject records a rejection and schedules the next attempt. It logs each cause once.
func (a *agent) reject(ref discovery.Ref, w desiredRecord, err error, now time.Time) {
	r := a.rejected[ref]
	if r == nil {
		r = &rejection{}
		a.rejected[ref] = r
	}
	// The usage in a quota error changes between attempts, so its text cannot be compared.
	problem, overQuota := describeRejection(ref, w, err), errors.Is(err, sdk.ErrQuotaExceeded)
	if problem != r.problem && (!overQuota || !r.overQuota) {
		a.logger.Error("the store rejected an instance; the others are not affected", "problem", problem)
	}
	r.problem, r.overQuota = problem, overQuota
	r.failures++
	r.offered, r.noSpace = w, errors.Is(err, sdk.ErrNoSpace)
	r.retryAt = now.Add(a.backoff(r.failures))
}

// noteStatusStored updates a.stored after Register has failed with err. When a quota rejects a
// changed record, Register still writes the state and health of w to the existing record.
func (a *agent) noteStatusStored(ref discovery.Ref, w desiredRecord, err error) {
	h, stored := a.stored[ref]
	if !stored || !errors.Is(err, sdk.ErrQuotaExceeded) || errors.Is(err, discovery.ErrRemoved) {
		return
	}
	if in, err := discovery.DecodeInstance(ref, []byte(h.encoded)); err == nil && endpoints(&in) == endpoints(&w.instance) {
		in.State = w.instance.State
		h.encoded, h.state, h.health = string(in.EncodeKnown()), in.State, w.health
		a.stored[ref] = h
	}
}

// forgetRejections drops the rejections of instances that need no write.
func (a *agent) forgetRejections(p plan) {
	if len(a.rejected) == 0 {
		return
	}
	needed := map[discovery.Ref]bool{}
	for _, ref := range slices.Concat(p.register, p.health, p.deregister) {
		needed[ref] = true
	}
	maps.DeleteFunc(a.rejected, func(ref discovery.Ref, _ *rejection) bool { return !needed[ref] })
}

// misleading returns the rejected instances whose stored record sends traffic to the wrong place.
func (a *agent) misleading(desired map[discovery.Ref]desiredRecord) (refs []discovery.Ref) {
	for _, ref := range sortedRefs(a.rejected) {
		h, stored := a.stored[ref]
		if simbug.On(simbug.FullStoreFreezes) {
			stored = stored && !a.rejected[ref].noSpace
		}
		if w, wanted := desired[ref]; stored && wanted && h.misleads(w) {
			refs = append(refs, ref)
		}
	}
	return refs
}

// withdraw deregisters an instance if the store rejected the write of its failing status, its drain
// or its new address. This works even in a full store, which still accepts deletes. The instances
// are registered again once the store accepts their records.
func (a *agent) withdraw(ctx context.Context, desired map[discovery.Ref]desiredRecord, now func() time.Time) error {
	return a.isolate(ctx, a.misleading(desired), now, func(refs []discovery.Ref) error {
		if err := a.remove(ctx, refs); err != nil {
			return err
		}
		for _, ref := range refs {
			a.logger.Warn("deregistered an instance because its new state cannot be stored", "instance", ref.String())
		}
		return nil
	}, func(discovery.Ref, error) {}) // these instances were already reported as rejected and will be retried
}
