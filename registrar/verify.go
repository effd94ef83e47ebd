package registrar

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
)

const (
	// verifyWindow is how long a change is subject to VerifyChecks. It is limited because a
	// corrected check may rightly fail for good, as on a database's replica.
	verifyWindow = 10 * time.Minute
	verifyPoll   = 50 * time.Millisecond
)

// VerifyChecks waits for the first results of the checks that were changed while they passed, or
// added to a healthy instance. It returns an error if one of them fails and has not passed since
// the change, or if ctx ends first. It ignores ttl checks.
//
// VerifyChecks covers the changes of the last ten minutes, because a source that watches files may
// have applied them before the caller's reload.
func (r *Registrar) VerifyChecks(ctx context.Context) error { return r.verifyChecks(ctx, false) }

// VerifyReload is like [Registrar.VerifyChecks], but gives an application time to start: it waits
// while a check's connections are refused, and fails if that lasts until ctx ends.
//
// It also fails if the cluster refuses a service that was added or changed in the last ten minutes,
// by Reload or by one of the named sources. If the checks pass, but the cluster gives no answer
// about such a service within ten seconds, it returns [ErrStoreAway].
func (r *Registrar) VerifyReload(ctx context.Context, sources ...string) error {
	if err := r.verifyChecks(ctx, true); err != nil {
		return err
	}
	return r.verifyStored(ctx, sources)
}

func (r *Registrar) verifyChecks(ctx context.Context, awaitListeners bool) error {
	since := time.Now().Add(-verifyWindow)
	for {
		failures, refused, pending := r.listUnverified(since)
		if !awaitListeners || ctx.Err() != nil {
			failures = append(failures, refused...)
		}
		switch {
		case len(failures) > 0:
			slices.Sort(failures)
			return fmt.Errorf("a changed check fails: %s", strings.Join(failures, "; "))
		case len(pending)+len(refused) == 0:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("a changed check has no result yet: %s: %w", strings.Join(pending, ", "), ctx.Err())
		}
		retry.Sleep(ctx, verifyPoll)
	}
}

// listUnverified describes the checks that passed after the given time, but not yet in their
// current form. Those whose connections are refused are listed apart from the other failures.
func (r *Registrar) listUnverified(since time.Time) (failures, refused, pending []string) {
	r.defining.Lock()
	defer r.defining.Unlock()

	defs, states := r.definitions(), r.runner.States()
	for key, passed := range r.defining.passed {
		d, isService := defs[key.Instance]
		awaitsAddr := isService && isAddrSpec(d.spec) && r.defining.addrs[d.spec] == ""
		switch s := states[key]; {
		case passed.Before(since):
		case awaitsAddr, s.At.IsZero():
			pending = append(pending, key.String())
		case !s.Served && !s.Last.Serving():
			line, _, _ := strings.Cut(s.Output, "\n")
			failure := key.String() + ": " + line
			if s.Refused {
				refused = append(refused, failure)
			} else {
				failures = append(failures, failure)
			}
		}
	}

	slices.Sort(pending)
	return failures, refused, pending
}

// notePassing updates r.defining.passed before the given checks and instances replace the current
// ones. The caller holds r.defining.
func (r *Registrar) notePassing(checks map[probe.Key]registry.Check, next map[registry.Ref]definition) {
	now, states := time.Now(), r.runner.States()
	lastPassed := func(key probe.Key) time.Time {
		switch s := states[key]; {
		case !s.Served && s.Deadline.IsZero():
			return r.defining.passed[key]
		case s.Status.Serving(), s.Provisional: // a deployment may have just restarted the application
			return now
		}
		return time.Time{}
	}

	// An instance that is being removed is also listed without its ID, which may be what changes.
	healthy := map[registry.Ref]time.Time{}
	for ref, d := range r.withLeaving(r.definitions()) {
		healthy[ref] = now
		for id := range d.checks {
			healthy[ref] = minTime(healthy[ref], lastPassed(probe.Key{Instance: ref, Check: id}))
		}
		service := registry.Ref{NS: ref.NS, Svc: ref.Svc}
		if _, stays := next[ref]; !stays && healthy[ref].After(healthy[service]) {
			healthy[service] = healthy[ref]
		}
	}

	passed := make(map[probe.Key]time.Time, len(checks))
	for key, c := range checks {
		_, sameCheck := states[key]
		_, sameInstance := healthy[key.Instance]
		switch {
		case c.Kind == registry.CheckTTL:
		case sameCheck:
			passed[key] = lastPassed(key)
		case sameInstance:
			passed[key] = healthy[key.Instance]
		case key.Instance.NS == nodeNamespace && !r.starting():
			passed[key] = now // it counts for every instance
		default:
			passed[key] = healthy[registry.Ref{NS: key.Instance.NS, Svc: key.Instance.Svc}]
		}
	}
	r.defining.passed = passed
}
