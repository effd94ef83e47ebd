package registrar

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

const noSpaceRemedy = "compact the store or raise --quota-backend-bytes; 'muster ctl doctor' shows what uses the space"

// reasonedDenial begins a member's refusal of an enrolled agent, which goes on to name the cause and
// the remedy. No role would lift such a refusal.
const reasonedDenial = "etcdserver: permission denied: "

// rejection records that the store refused a write for one instance.
type rejection struct {
	overQuota bool   // the cause is the quota on a prefix
	problem   string // names the instance, the cause and the remedy
	// offered is the record that was rejected. If the desired record changes, the new one is
	// written without waiting for the backoff.
	offered desiredRecord
	noSpace bool
	// forbidden is set if the cause is a rule for enrolled agents, such as the allowed services.
	forbidden bool
	failures  int
	retryAt   time.Time
}

// isRejection reports whether the store refused a request because of its content. If so, a request
// for other instances may still succeed.
func isRejection(err error) bool {
	switch {
	case errors.Is(err, sdk.ErrUnauthenticated), errors.Is(err, sdk.ErrTooManyRequests), errors.Is(err, sdk.ErrUnknownOutcome):
		return false
	case localnode.RefusalOf(err) != nil: // the agent refuses every request
		return false
	case errors.Is(err, sdk.ErrPermissionDenied), errors.Is(err, sdk.ErrNoSpace),
		errors.Is(err, registry.ErrInvalid), errors.Is(err, registry.ErrContention):
		return true
	}
	code := status.Code(err)
	return code == codes.InvalidArgument || code == codes.ResourceExhausted
}

// describeRejection returns the message that the log and the status show for a rejected record. The
// message omits the member's address, so that it is the same for each attempt.
func describeRejection(ref registry.Ref, w desiredRecord, err error) string {
	cause := err.Error()
	if e, ok := errors.AsType[*sdk.Error](err); ok {
		cause = e.Status.Message()
	}
	_, lacksGrant := errors.AsType[localnode.Denial](err)
	switch service := (registry.Ref{NS: ref.NS, Svc: ref.Svc}); {
	case lacksGrant:
		cause = localnode.NameServices(err, hostrecord.ServiceName(ref.NS, ref.Svc)).Error()
	case errors.Is(err, sdk.ErrPermissionDenied) && strings.HasPrefix(cause, reasonedDenial):
		cause = strings.TrimPrefix(cause, "etcdserver: ")
	case errors.Is(err, sdk.ErrPermissionDenied):
		const grant = "'muster ctl role grant-permission ROLE readwrite %s --prefix'"
		cause = fmt.Sprintf("permission denied: run "+grant+" and "+grant, service.InstanceKey(), service.HealthKey())
	case errors.Is(err, sdk.ErrQuotaExceeded):
		// Keep the member's error message, which already names the prefix, usage, limit and remedy.
	case errors.Is(err, sdk.ErrNoSpace):
		cause = "the store's quota is used up: " + noSpaceRemedy
	case status.Code(err) != codes.Unknown:
		cause = fmt.Sprintf("%s: the instance's record is %d bytes long: shorten its tags and metadata, or raise the members' --max-request-bytes",
			cause, len(w.instance.Encode()))
	}
	return fmt.Sprintf("%s cannot be stored: %s", ref, cause)
}

// isolate calls the function do(refs). If the store rejects the call, isolate bisects refs to find
// the instances responsible, and reports each one to the callback named rejected. Errors other than
// rejections are returned.
func (rc *reconciler) isolate(
	ctx context.Context, refs []registry.Ref, now func() time.Time,
	do func([]registry.Ref) error, rejected func(registry.Ref, error),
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
	// After a permission error, renew the lease to find out whether the lease is the cause. Also
	// renew the lease if its renewal has become due during a long bisection.
	if (errors.Is(err, sdk.ErrPermissionDenied) && !rc.leaseChecked) || rc.lease.isDue(now()) {
		rc.leaseChecked = true
		if err := rc.lease.renewExtra(ctx, now); err != nil {
			return err
		}
	}
	if len(refs) == 1 {
		rejected(refs[0], err)
		return nil
	}
	if err := rc.isolate(ctx, refs[:len(refs)/2], now, do, rejected); err != nil {
		return err
	}
	return rc.isolate(ctx, refs[len(refs)/2:], now, do, rejected)
}

// retryBudget bounds the time that one pass spends on instances that were rejected before.
const retryBudget = 250 * time.Millisecond

// write calls the function do(refs) and records the instances that the store rejects.
//
// An instance that was rejected earlier is left out of that call. Once its backoff has passed, it
// is retried in a separate call at the end. If its desired record has changed since the rejection,
// the instance is treated like any other.
func (rc *reconciler) write(
	ctx context.Context, desired map[registry.Ref]desiredRecord,
	refs []registry.Ref, now func() time.Time, do func([]registry.Ref) error,
) error {
	var fresh, retries []registry.Ref
	for _, ref := range refs {
		switch r := rc.instances.get(ref).rejection; {
		case r == nil || !r.offered.same(desired[ref]):
			fresh = append(fresh, ref)
		case !now().Before(r.retryAt):
			retries = append(retries, ref)
		}
	}
	rejected := func(ref registry.Ref, err error) { rc.reject(ref, desired[ref], err, now()) }
	if err := rc.isolate(ctx, fresh, now, do, rejected); err != nil {
		return err
	}
	slices.SortStableFunc(retries, func(x, y registry.Ref) int {
		return rc.instances[x].rejection.retryAt.Compare(rc.instances[y].rejection.retryAt)
	})
	for deadline := now().Add(retryBudget); len(retries) > 0 && now().Before(deadline); retries = retries[1:] {
		if err := rc.isolate(ctx, retries[:1], now, do, rejected); err != nil {
			return err
		}
	}
	return nil
}

// reject records a rejection and schedules the next attempt. It logs each cause once.
func (rc *reconciler) reject(ref registry.Ref, w desiredRecord, err error, now time.Time) {
	s := rc.instances.edit(ref)
	if s.rejection == nil {
		s.rejection = &rejection{}
	}
	r := s.rejection
	// Log a problem only if it is new. All quota errors count as the same problem, because their
	// text includes the current usage, which changes between attempts.
	problem, overQuota := describeRejection(ref, w, err), errors.Is(err, sdk.ErrQuotaExceeded)
	if problem != r.problem && (!overQuota || !r.overQuota) {
		rc.logger.Error("the store rejected an instance; the others are not affected", "problem", problem)
	}
	r.problem, r.overQuota = problem, overQuota
	r.forbidden = errors.Is(err, sdk.ErrPermissionDenied) && strings.Contains(err.Error(), reasonedDenial)
	r.failures++
	r.offered, r.noSpace = w, errors.Is(err, sdk.ErrNoSpace)
	pause := rc.backoff(r.failures)
	_, lacksGrant := errors.AsType[localnode.Denial](err)
	if lacksGrant || (r.forbidden && rc.hostAgent.LocalRoles) {
		pause = min(pause, grantPoll)
	}
	r.retryAt = now.Add(pause)
}

// retryRejected ends the backoff of all rejected instances.
func (rc *reconciler) retryRejected() {
	for _, r := range rc.instances.rejections() {
		r.retryAt = time.Time{}
	}
}

// noteStatusStored updates the stored record after Register has failed with err. This is needed
// because a failed Register can still write something: if a quota rejects the changed record w, the
// state and health from w are written to the existing record.
func (rc *reconciler) noteStatusStored(ref registry.Ref, w desiredRecord, err error) {
	h := rc.instances.edit(ref).stored
	if h == nil || !errors.Is(err, sdk.ErrQuotaExceeded) || errors.Is(err, registry.ErrRemoved) {
		return
	}
	if in, err := registry.DecodeInstance(ref, []byte(h.encoded)); err == nil &&
		endpoints(&in) == endpoints(&w.instance) {
		in.State = w.instance.State
		h.encoded, h.state, h.health = string(in.EncodeKnown()), in.State, w.health
	}
}

// forgetRejections deletes the recorded rejection of each instance for which the plan p has nothing
// to write.
func (rc *reconciler) forgetRejections(p plan) {
	rejections := rc.instances.rejections()
	if len(rejections) == 0 {
		return
	}
	needed := map[registry.Ref]bool{}
	for _, ref := range slices.Concat(p.register, p.health, p.deregister) {
		needed[ref] = true
	}
	for ref := range rejections {
		if !needed[ref] {
			rc.instances[ref].rejection = nil
		}
	}
}

// The misleading method returns the instances whose update was rejected and whose old record in the
// store now sends traffic to the wrong place.
func (rc *reconciler) misleading(desired map[registry.Ref]desiredRecord) (refs []registry.Ref) {
	for _, ref := range sortedRefs(rc.instances.rejections()) {
		s := rc.instances[ref]
		stored := s.stored != nil
		if simbug.On(simbug.FullStoreFreezes) {
			stored = stored && !s.rejection.noSpace
		}
		if w, wanted := desired[ref]; stored && wanted && s.stored.misleads(w) {
			refs = append(refs, ref)
		}
	}
	return refs
}

// withdraw deregisters each instance for which the store refused to record a failing status, a
// drain or a new address. Deregistration works even if the store is full, because a full store
// still accepts deletes. The instances are registered again once the store accepts their records.
func (rc *reconciler) withdraw(
	ctx context.Context, desired map[registry.Ref]desiredRecord, now func() time.Time,
) error {
	return rc.isolate(ctx, rc.misleading(desired), now, func(refs []registry.Ref) error {
		if err := rc.remove(ctx, removal.Deregistered, refs); err != nil {
			return err
		}
		for _, ref := range refs {
			rc.logger.Warn("deregistered an instance because its new state cannot be stored", "instance", ref.String())
		}
		return nil
	}, func(registry.Ref, error) {}) // these instances were already reported as rejected and will be retried
}
