package ctl

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// ownInstances is what a serviceHealth knows of the instances that readers name as their own.
type ownInstances struct {
	// trying holds those whose readers have got the value, and free those of them that may leave,
	// because their readers may.
	trying, free map[registry.Ref]bool
	// asked holds those whose readers have got the value or are about to, as of the offer's step.
	asked map[registry.Ref]bool
	step  int64
	// admit is the highest rank that the offer admitted at that step.
	admit int64
}

func newOwnInstances() ownInstances {
	return ownInstances{trying: map[registry.Ref]bool{}, free: map[registry.Ref]bool{}, asked: map[registry.Ref]bool{}}
}

// instancesOf returns the instances that the readers name. It skips malformed names.
func instancesOf(readers ...rollout.Reader) map[registry.Ref]bool {
	refs := make(map[registry.Ref]bool)
	for _, r := range readers {
		for name := range strings.FieldsSeq(r.Instances) {
			if ref, err := registry.ParseRef(name); err == nil {
				refs[ref] = true
			}
		}
	}
	return refs
}

func serviceOf(ref registry.Ref) registry.Ref { return registry.Ref{NS: ref.NS, Svc: ref.Svc} }

// otherServices returns the services of the instances, in order, except those that veto as a whole.
func (h *serviceHealth) otherServices(refs map[registry.Ref]bool) []registry.Ref {
	services := make(map[registry.Ref]bool)
	for ref := range refs {
		if !slices.Contains(h.services, serviceOf(ref)) {
			services[serviceOf(ref)] = true
		}
	}
	return slices.SortedFunc(maps.Keys(services), compareRefs)
}

// mayVeto reports whether an instance's health counts.
func (h *serviceHealth) mayVeto(ref registry.Ref) bool {
	return h.own.trying[ref] || slices.Contains(h.services, serviceOf(ref))
}

// timingsOf returns a timing for each service in which one of the instances has checks.
func (h *serviceHealth) timingsOf(ctx context.Context, refs map[registry.Ref]bool) ([]serviceTiming, error) {
	var timings []serviceTiming
	for _, service := range h.otherServices(refs) {
		name := service.Svc + "." + service.NS
		instances, err := h.list(ctx, 0, service)
		if errors.Is(err, sdk.ErrPermissionDenied) {
			err = unreadableService(name)
		}
		if err != nil {
			return nil, err
		}

		maps.DeleteFunc(instances, func(ref registry.Ref, s sighting) bool { return !refs[ref] || !s.checked() })
		if len(instances) > 0 {
			timings = append(timings, timingOf(name, instances))
		}
	}
	return timings, nil
}

// follow implements [rollout.Options.Observe]. It lets the instances of admitted readers veto, and
// lengthens the default pause before a reader whose instance has checks is admitted.
func (h *serviceHealth) follow(ctx context.Context, s rollout.Status, o *rollout.Options) error {
	if err := h.begin(ctx, s.Offer.ID); err != nil {
		return err
	}

	asked, admitted := maps.Clone(h.own.asked), make(map[registry.Ref]bool)
	for _, r := range s.Readers {
		if !s.Offer.Asks(r.Rank) {
			continue
		}
		for ref := range instancesOf(r) {
			asked[ref] = true
			if s.Offer.Admits(r.Rank) && r.Rank > h.own.admit && r.Rank < s.Offer.ID {
				h.allowWarmUp(ref)
			}
			if !h.mayVeto(ref) && !admitted[ref] && s.Offer.Admits(r.Rank) {
				admitted[ref], h.own.free[ref] = true, s.IsBystander(r) // the oldest reader decides
			}
		}
	}

	// A resumed rollout does not know when its readers were admitted.
	since := s.Offer.Step
	if h.own.step == 0 {
		since = s.Offer.ID
	}
	if err := h.watchFrom(ctx, since, admitted); err != nil {
		return err
	}
	if len(h.own.trying) > 0 {
		o.Health, o.Failures = h.judge, h.failures
	}

	if !h.fixedPause && (s.Offer.Step != h.own.step || len(asked) > len(h.own.asked)) {
		timings, err := h.timingsOf(ctx, asked)
		if err != nil {
			return err
		}
		if len(timings) > 0 {
			o.Pause = max(o.Pause, defaultPause(timings))
		}
	}
	h.own.asked, h.own.step, h.own.admit = asked, s.Offer.Step, s.Offer.Admit
	return nil
}

// allowWarmUp forgets an instance's failures when one more of its readers gets the value. Workers that
// share an instance warm up in different stages, which is no crash loop.
func (h *serviceHealth) allowWarmUp(ref registry.Ref) {
	if o, ok := h.outages[ref]; ok {
		o.failures = 0
		h.outages[ref] = o
	}
}

// watchFrom lets instances veto if they become worse than at the revision at which their readers got
// the value.
func (h *serviceHealth) watchFrom(ctx context.Context, revision int64, refs map[registry.Ref]bool) error {
	if len(refs) == 0 {
		return nil
	}
	instances, err := h.healthyAt(ctx, revision, h.otherServices(refs))
	if err != nil {
		return err
	}

	for ref, s := range instances {
		if refs[ref] {
			h.healthy[ref], h.watched[ref] = s, s
		}
	}
	maps.Copy(h.own.trying, refs)
	return nil
}
