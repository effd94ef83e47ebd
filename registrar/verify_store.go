package registrar

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// verifyStoreTimeout is how long VerifyReload waits for the cluster. It outlasts an election.
const verifyStoreTimeout = 10 * time.Second

// A passOutcome says what the cluster refused in a pass of the reconciler. It is immutable.
type passOutcome struct {
	verifications int64 // the value of Registrar.verifications when the pass began
	refusals      map[registry.Ref]string
	err           error // a refusal that concerns all instances
}

// noteChanges updates r.defining.changed before next replaces the current definitions. The caller
// holds r.defining.
func (r *Registrar) noteChanges(next map[registry.Ref]definition) {
	if r.starting() {
		return
	}
	now, current := time.Now(), r.withLeaving(r.definitions())
	maps.DeleteFunc(r.defining.changed, func(ref registry.Ref, at time.Time) bool {
		_, defined := current[ref]
		return !defined || now.Sub(at) > verifyWindow
	})
	for ref, d := range next {
		old, existed := current[ref]
		if existed && old.unresolved && !d.unresolved && old.spec == d.spec {
			continue // only the address has become known
		}
		if !existed || !reflect.DeepEqual(old.instance, d.instance) || !reflect.DeepEqual(old.checks, d.checks) {
			r.defining.changed[ref] = now
		}
	}
}

// listChanged returns the recently changed instances of the configuration and the sources.
func (r *Registrar) listChanged(sources []string) []registry.Ref {
	r.defining.Lock()
	defer r.defining.Unlock()

	defs := r.definitions()
	return slices.DeleteFunc(sortedRefs(r.defining.changed), func(ref registry.Ref) bool {
		d, defined := defs[ref]
		covered := d.instance.Source == "" || slices.Contains(sources, d.instance.Source)
		return !defined || !covered || time.Since(r.defining.changed[ref]) > verifyWindow
	})
}

// verifyStored has the reconciler make a pass, and returns an error if a changed instance is
// refused in it.
func (r *Registrar) verifyStored(ctx context.Context, sources []string) error {
	changed := r.listChanged(sources)
	if len(changed) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, verifyStoreTimeout)
	defer cancel()

	requested := r.verifications.Add(1)
	r.wakeReconciler()
	for r.outcome.Load().verifications < requested {
		if !retry.Sleep(ctx, verifyPoll) {
			return ErrStoreAway
		}
	}

	outcome := r.outcome.Load()
	if outcome.err != nil {
		return fmt.Errorf("the cluster refuses this host's services: %w", outcome.err)
	}
	var refusals []string
	for _, ref := range changed {
		if problem, ok := outcome.refusals[ref]; ok {
			refusals = append(refusals, problem)
		}
	}
	if len(refusals) > 0 {
		return fmt.Errorf("the cluster refuses a changed service: %s", strings.Join(refusals, "; "))
	}
	return nil
}

// publishOutcome answers verifyStored, unless the last pass got no answer from the cluster.
// Only the reconciler's goroutine may call it.
func (r *Registrar) publishOutcome(verifications int64) {
	rc := r.reconciler
	answered := rc.lastErr == nil || isRejection(rc.lastErr) || errors.Is(rc.lastErr, sdk.ErrUnauthenticated)
	if !answered || verifications == r.outcome.Load().verifications {
		return
	}

	refusals := map[registry.Ref]string{}
	for ref, s := range rc.instances {
		switch {
		case s.rejection != nil:
			refusals[ref] = s.rejection.problem
		case s.waitsToDisplace() && s.conflict.holder == rc.lease.owner:
			// A starting instance replaces an earlier registrar's record once its checks pass.
		case s.conflict != nil:
			refusals[ref] = fmt.Sprintf("%s is held by another registrar: %s", ref, duplicateRemedy)
		}
	}
	r.outcome.Store(&passOutcome{verifications, refusals, rc.lastErr})
}
