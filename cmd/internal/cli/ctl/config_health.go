package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/calltimeout"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

var errServiceUnreadable = errors.New("cannot read the service")

// unreadableService does not wrap the server's error, whose text [message] would print alone.
func unreadableService(name string) error {
	return fmt.Errorf("%w %s to check its health: permission denied", errServiceUnreadable, name)
}

// serviceHealth judges a rollout's stages by the readers' own instances, and by all instances of
// some services. It takes the earlier state from the store's history, so a resumed rollout notices
// harm that was done meanwhile.
type serviceHealth struct {
	services []registry.Ref // without IDs
	client   *sdk.Client
	registry *registry.Registry
	timeout  time.Duration // of each request
	// allowExits lets healthy instances leave without a drain, but fewer than half of each of services.
	allowExits bool
	fixedPause bool // --pause is set

	offered int64
	own     ownInstances
	// healthy holds the instances that were healthy at the revision offered or, for a reader's own,
	// when that got the value.
	healthy map[registry.Ref]sighting
	// watched holds the last sighting of each instance that has been healthy since then.
	watched map[registry.Ref]sighting
	outages map[registry.Ref]outages
}

type sighting struct {
	status   registry.Status
	revision int64
	// created and transitions change if the instance registers again, or its checks change status.
	created     int64
	transitions uint32
	health      *registry.Health // nil if the instance has none
}

func (s sighting) checked() bool { return s.health != nil && len(s.health.Checks) > 0 }

// checks returns the statuses by check ID. An instance without checks has one with an empty ID, which
// holds the status that it reports itself.
func (s sighting) checks() map[string]registry.Status {
	switch {
	case s.health == nil:
		return map[string]registry.Status{"": registry.StatusPassing}
	case !s.checked():
		return map[string]registry.Status{"": s.health.Status}
	}
	return s.health.Checks
}

// worsened returns the checks that make s worse than it was at the offer, in order. A check that
// already warned then counts only if it fails.
func (s sighting) worsened(atOffer sighting) (ids []string) {
	if atOffer == (sighting{}) || (s.status != registry.StatusWarning && s.status != registry.StatusCritical) {
		return nil // also if a drain or an override hides the checks
	}

	before := atOffer.checks()
	for id, status := range s.checks() {
		if !status.Serving() || (status == registry.StatusWarning && before[id] == registry.StatusPassing) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// veto returns the reason to withdraw a value because the instance ref is in the state s. check is
// the check that has begun to warn, if any.
func (s sighting) veto(ref registry.Ref, check string) string {
	if s.status == registry.StatusWarning && check != "" {
		return fmt.Sprintf("the check %s of %s passed, and now warns", check, instanceName(ref))
	}
	return instanceName(ref) + " was healthy, and is now " + strings.ToLower(s.status.String())
}

func instanceName(ref registry.Ref) string {
	return fmt.Sprintf("the instance %s.%s/%s", ref.Svc, ref.NS, ref.ID)
}

func compareRefs(a, b registry.Ref) int { return cmp.Compare(a.String(), b.String()) }

func (s sighting) healthy() bool {
	return s.status == registry.StatusPassing || s.status == registry.StatusWarning
}

func (s sighting) drained() bool {
	return s.status == registry.StatusDraining || s.status == registry.StatusMaintenance
}

func newServiceHealth(names []string) (*serviceHealth, error) {
	var h serviceHealth
	for _, name := range names {
		ns, svc, err := registry.ParseService(name)
		if err != nil {
			return nil, badArgs("--service: %v", err)
		}
		h.services = append(h.services, registry.Ref{NS: ns, Svc: svc})
	}
	return &h, nil
}

// open lets instances veto a rollout with the given options, and sets their default pause. It
// refuses a service that is unknown or unreadable. offer is the rollout in progress, or nil.
func (h *serviceHealth) open(ctx context.Context, v *invocation, offer *configrecord.Offer, o *rollout.Options) error {
	o.Observe, h.fixedPause = h.follow, v.cmd.Flags().Changed("pause")
	h.client, h.timeout, h.allowExits = v.client, v.g.commandTimeout, o.AllowExits
	h.registry = registry.New(registry.Config{Store: v.client, Workers: true})
	if len(h.services) == 0 {
		return nil
	}

	o.Health, o.Failures = h.judge, h.failures
	var timings []serviceTiming
	for _, service := range h.services {
		name := service.Svc + "." + service.NS
		instances, err := h.list(ctx, 0, service)
		if err == nil && offer != nil {
			earlier, _ := h.list(ctx, offer.ID, service) // the offer may have harmed them all
			maps.Copy(instances, earlier)
		}
		known := len(instances) > 0
		if err == nil && !known {
			known, err = h.exists(ctx, registry.ServiceKey(service.NS, service.Svc), 0)
		}

		switch {
		case errors.Is(err, sdk.ErrPermissionDenied):
			return unreadableService(name)
		case err != nil:
			return err
		case !known:
			return withHint(exitError, fmt.Errorf("the service %s is unknown", name),
				"nothing was offered; find its name with 'service list'")
		case !slices.ContainsFunc(slices.Collect(maps.Values(instances)), sighting.healthy):
			v.notef("Warning: %s has no healthy instance, so its checks cannot veto the value.\n", name)
		case !slices.ContainsFunc(slices.Collect(maps.Values(instances)), sighting.checked):
			v.notef("Warning: %s has no checks, so only an instance that leaves or reports a failure can veto.\n", name)
		default:
			timings = append(timings, timingOf(name, instances))
		}
	}

	if !h.fixedPause {
		o.Pause = defaultPause(timings)
	}
	for _, t := range timings {
		t.explain(v, o.Pause)
	}
	return nil
}

// previewReaders fails if a reader's own instance is unreadable, and otherwise says which of their
// checks can veto. pause is that of a stage without such checks.
func (h *serviceHealth) previewReaders(
	ctx context.Context, v *invocation, readers []rollout.Reader, pause time.Duration,
) error {
	timings, err := h.timingsOf(ctx, instancesOf(readers...))
	if !h.fixedPause {
		pause = max(pause, defaultPause(timings))
	}
	for _, t := range timings {
		t.explain(v, pause)
	}
	return err
}

// failures implements [rollout.Options.Failures]. It leaves out what an ordinary restart causes:
// provisional failures, and instances that are gone or starting.
func (h *serviceHealth) failures(ctx context.Context, offered int64) (map[string]string, error) {
	current, err := h.observe(ctx, offered)
	failures := make(map[string]string)
	for ref, s := range current {
		for _, id := range s.worsened(h.healthy[ref]) {
			if !slices.Contains(s.health.Provisional, id) {
				failures[ref.String()+" "+id] = s.veto(ref, id)
			}
		}
	}
	return failures, err
}

// judge implements [rollout.Options.Health]. A veto quotes no check's output, which the key's readers
// may not be allowed to see.
func (h *serviceHealth) judge(ctx context.Context, offered int64) (rollout.Verdict, error) {
	current, err := h.observe(ctx, offered)
	if err != nil {
		return rollout.Verdict{}, err
	}
	for ref, s := range current {
		last, ok := h.watched[ref]
		if ok && !h.own.free[ref] {
			if err := h.countOutages(ctx, ref, last, s); err != nil {
				return rollout.Verdict{}, err
			}
		}
		if ok || s.healthy() {
			h.watched[ref] = s
		}
	}

	var verdict rollout.Verdict
	var left []departure
	for _, ref := range slices.SortedFunc(maps.Keys(h.watched), compareRefs) {
		s, present := current[ref]
		if !present && h.own.free[ref] {
			continue // it is free to leave
		}
		if !present {
			if s, err = h.lastSighting(ctx, ref); err != nil {
				return rollout.Verdict{}, err
			}
		}

		o, worsened := h.outages[ref], s.worsened(h.healthy[ref])
		gone, repeated := instanceName(ref)+" is gone without a drain", instanceName(ref)+failedRepeatedly
		switch {
		case !present && !s.drained() && (!h.allowExits || !s.healthy() || len(worsened) > 0):
			return rollout.Verdict{Veto: gone}, nil
		case o.failures >= maxOutages || (o.repeated() && !h.allowExits):
			return rollout.Verdict{Veto: repeated}, nil
		case !present && !s.drained():
			left = append(left, departure{ref, gone})
		case o.repeated():
			left = append(left, departure{ref, repeated})
		case !present:
			delete(h.watched, ref)
		}

		switch {
		case len(worsened) > 0:
			return rollout.Verdict{Veto: s.veto(ref, worsened[0])}, nil
		case s.status == registry.StatusSuspect || s.status == registry.StatusStarting:
			verdict = rollout.Verdict{Veto: s.veto(ref, ""), Undecided: true}
		case !s.healthy() && !s.drained():
			return rollout.Verdict{Veto: s.veto(ref, "")}, nil
		}
	}

	if veto := h.judgeDepartures(left); veto != "" {
		return rollout.Verdict{Veto: veto}, nil
	}
	return verdict, nil
}

// observe returns the current instances that may veto.
func (h *serviceHealth) observe(ctx context.Context, offered int64) (map[registry.Ref]sighting, error) {
	if err := h.begin(ctx, offered); err != nil {
		return nil, err
	}

	instances, err := h.list(ctx, 0, slices.Concat(h.services, h.otherServices(h.own.trying))...)
	maps.DeleteFunc(instances, func(ref registry.Ref, _ sighting) bool { return !h.mayVeto(ref) })
	return instances, err
}

// begin starts afresh if the offer is new, and watches the services' instances that were healthy then.
func (h *serviceHealth) begin(ctx context.Context, offered int64) error {
	if offered == h.offered {
		return nil
	}
	instances, err := h.healthyAt(ctx, offered, h.services)
	if err != nil {
		return err
	}

	h.offered, h.healthy, h.watched = offered, instances, maps.Clone(instances)
	h.outages, h.own = make(map[registry.Ref]outages), newOwnInstances()
	return nil
}

// healthyAt returns the instances that were healthy at a revision. If that has been compacted, any
// present instance may have been.
func (h *serviceHealth) healthyAt(
	ctx context.Context, revision int64, services []registry.Ref,
) (map[registry.Ref]sighting, error) {
	instances, err := h.list(ctx, revision, services...)
	if errors.Is(err, sdk.ErrCompacted) {
		return h.list(ctx, 0, services...)
	}
	maps.DeleteFunc(instances, func(_ registry.Ref, s sighting) bool { return !s.healthy() })
	return instances, err
}

// lastSighting returns the state of a watched instance just before its removal, or the last one
// seen if that has been compacted.
func (h *serviceHealth) lastSighting(ctx context.Context, ref registry.Ref) (sighting, error) {
	seen := h.watched[ref]
	r, err := h.get(ctx, ref.InstanceKey(), 0)
	if err != nil {
		return seen, err
	}

	present, absent := seen.revision, r.Header.Revision
	for present+1 < absent {
		middle := present + (absent-present)/2
		switch found, err := h.exists(ctx, ref.InstanceKey(), middle); {
		case found, errors.Is(err, sdk.ErrCompacted):
			present = middle
		case err != nil:
			return seen, err
		default:
			absent = middle
		}
	}

	instances, err := h.list(ctx, present, ref)
	if errors.Is(err, sdk.ErrCompacted) {
		return seen, nil
	}
	return instances[ref], err
}

// list returns the instances of the services at a revision, or the current ones if that is 0.
func (h *serviceHealth) list(
	ctx context.Context, revision int64, services ...registry.Ref,
) (map[registry.Ref]sighting, error) {
	ctx, cancel := calltimeout.Context(ctx, h.timeout)
	defer cancel()

	instances := make(map[registry.Ref]sighting)
	for _, service := range services {
		records, at, err := h.registry.ListAt(ctx, service.NS, service.Svc, revision)
		if err != nil {
			return nil, err
		}
		for _, r := range records {
			s := sighting{
				status:   registry.Effective(&r.Instance, r.Health, r.Override, r.Suspect),
				revision: at, created: r.CreateRev, health: r.Health,
			}
			if r.Health != nil {
				s.transitions = r.Health.Transitions
			}
			instances[r.Ref] = s
		}
	}
	return instances, nil
}

func (h *serviceHealth) exists(ctx context.Context, key string, revision int64) (bool, error) {
	r, err := h.get(ctx, key, revision)
	return len(r.KVs) > 0, err
}

func (h *serviceHealth) get(ctx context.Context, key string, revision int64) (sdk.GetResult, error) {
	ctx, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()
	return h.client.Get(ctx, key, sdk.WithRev(revision))
}
