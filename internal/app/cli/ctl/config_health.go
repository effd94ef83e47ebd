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

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/sdk"
)

var errServiceUnreadable = errors.New("cannot read the service")

// serviceHealth judges a rollout's stages by the instances of some services. It takes the earlier
// state from the store's history, so a resumed rollout notices harm that was done meanwhile.
type serviceHealth struct {
	services []discovery.Ref // without IDs
	client   *sdk.Client
	registry *discovery.Registry
	timeout  time.Duration // of each request

	// watched holds the last sighting of each instance that has been healthy since the revision offered.
	offered int64
	watched map[discovery.Ref]sighting
	outages map[discovery.Ref]outages
}

type sighting struct {
	status   discovery.Status
	revision int64
	// created and transitions change if the instance registers again, or its checks change status.
	created     int64
	transitions uint32
	checked     bool
}

func (s sighting) healthy() bool {
	return s.status == discovery.StatusPassing || s.status == discovery.StatusWarning
}

func (s sighting) drained() bool {
	return s.status == discovery.StatusDraining || s.status == discovery.StatusMaintenance
}

func newServiceHealth(names []string) (*serviceHealth, error) {
	var h serviceHealth
	for _, name := range names {
		ns, svc, err := discovery.ParseService(name)
		if err != nil {
			return nil, badArgs("--service: %v", err)
		}
		h.services = append(h.services, discovery.Ref{NS: ns, Svc: svc})
	}
	return &h, nil
}

// open lets the services veto a rollout with the given options, and sets their default pause. It
// refuses a service that is unknown or unreadable. offer is the rollout in progress, or nil.
func (h *serviceHealth) open(ctx context.Context, v *invocation, offer *configrecord.Offer, o *rollout.Options) error {
	if !v.cmd.Flags().Changed("pause") {
		o.Pause = rollout.CheckDelay
	}
	pause := o.Pause
	o.Health = h.judge
	h.client, h.timeout = v.client, v.g.commandTimeout
	h.registry = discovery.NewRegistry(discovery.RegistryConfig{Store: v.client, Workers: true})
	for _, service := range h.services {
		name := service.Svc + "." + service.NS
		instances, err := h.list(ctx, 0, service)
		if err == nil && offer != nil {
			earlier, _ := h.list(ctx, offer.ID, service) // the offer may have harmed them all
			maps.Copy(instances, earlier)
		}
		known := len(instances) > 0
		if err == nil && !known {
			known, err = h.exists(ctx, discovery.ServiceKey(service.NS, service.Svc), 0)
		}

		switch {
		case errors.Is(err, sdk.ErrPermissionDenied):
			return fmt.Errorf("%w %s: %w", errServiceUnreadable, name, err)
		case err != nil:
			return err
		case !known:
			return withHint(exitError, fmt.Errorf("the service %s is unknown", name),
				"nothing was offered; find its name with 'service list'")
		case !slices.ContainsFunc(slices.Collect(maps.Values(instances)), sighting.healthy):
			v.notef("Warning: %s has no healthy instance, so its checks cannot veto the value.\n", name)
		case !slices.ContainsFunc(slices.Collect(maps.Values(instances)), func(s sighting) bool { return s.checked }):
			v.notef("Warning: %s has no checks, so only an instance that leaves or reports a failure can veto.\n", name)
		case pause < rollout.CheckDelay:
			v.notef("Warning: with default settings, the checks of %s need --pause %v to veto the value.\n",
				name, rollout.CheckDelay)
		default:
			// The registry does not record the timing of checks.
			v.notef("The checks of %s must fail within %v. A slower one needs a --pause above "+
				"interval * fall + timeout, such as 100s for an interval of 30s.\n", name, pause)
		}
	}
	return nil
}

// judge implements [rollout.Options.Health]. A veto quotes no check's output, which the key's readers
// may not be allowed to see.
func (h *serviceHealth) judge(ctx context.Context, offered int64) (rollout.Verdict, error) {
	if offered != h.offered {
		if err := h.begin(ctx, offered); err != nil {
			return rollout.Verdict{}, err
		}
	}
	current, err := h.list(ctx, 0, h.services...)
	if err != nil {
		return rollout.Verdict{}, err
	}
	for ref, s := range current {
		last, ok := h.watched[ref]
		if ok {
			if err := h.countOutages(ctx, ref, last, s); err != nil {
				return rollout.Verdict{}, err
			}
		}
		if ok || s.healthy() {
			h.watched[ref] = s
		}
	}

	var verdict rollout.Verdict
	byName := func(a, b discovery.Ref) int { return cmp.Compare(a.String(), b.String()) }
	for _, ref := range slices.SortedFunc(maps.Keys(h.watched), byName) {
		name := fmt.Sprintf("the instance %s.%s/%s", ref.Svc, ref.NS, ref.ID)
		s, ok := current[ref]
		if !ok {
			if s, err = h.lastSighting(ctx, ref); err != nil || !s.drained() {
				return rollout.Verdict{Veto: name + " is gone without a drain"}, err
			}
			delete(h.watched, ref)
		}
		if h.outages[ref].count >= maxOutages {
			return rollout.Verdict{Veto: name + " was healthy, and has failed repeatedly"}, nil
		}
		if s.healthy() || s.drained() {
			continue
		}

		verdict = rollout.Verdict{
			Veto:      name + " was healthy, and is now " + strings.ToLower(s.status.String()),
			Undecided: s.status == discovery.StatusSuspect || s.status == discovery.StatusStarting,
		}
		if !verdict.Undecided {
			break
		}
	}
	return verdict, nil
}

// begin watches the instances that were healthy at the offer. If that has been compacted, any
// present instance may have been.
func (h *serviceHealth) begin(ctx context.Context, offered int64) error {
	instances, err := h.list(ctx, offered, h.services...)
	maps.DeleteFunc(instances, func(_ discovery.Ref, s sighting) bool { return !s.healthy() })
	if errors.Is(err, sdk.ErrCompacted) {
		instances, err = h.list(ctx, 0, h.services...)
	}
	if err == nil {
		h.offered, h.watched, h.outages = offered, instances, make(map[discovery.Ref]outages)
	}
	return err
}

// lastSighting returns the state of a watched instance just before its removal, or the last one
// seen if that has been compacted.
func (h *serviceHealth) lastSighting(ctx context.Context, ref discovery.Ref) (sighting, error) {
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
	ctx context.Context, revision int64, services ...discovery.Ref,
) (map[discovery.Ref]sighting, error) {
	ctx, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()

	instances := make(map[discovery.Ref]sighting)
	for _, service := range services {
		records, at, err := h.registry.ListAt(ctx, service.NS, service.Svc, revision)
		if err != nil {
			return nil, err
		}
		for _, r := range records {
			s := sighting{
				status:   discovery.Effective(&r.Instance, r.Health, r.Override, r.Suspect),
				revision: at, created: r.CreateRev,
			}
			if r.Health != nil {
				s.transitions, s.checked = r.Health.Transitions, len(r.Health.Checks) > 0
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
