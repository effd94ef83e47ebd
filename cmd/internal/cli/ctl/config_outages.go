package ctl

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// maxOutages is the number of an instance's outages that vetoes a value although the instance has
// recovered. A single one may be an ordinary restart.
const maxOutages = 2

// failedRepeatedly follows the name of an instance with too many outages.
const failedRepeatedly = " was healthy, and has failed repeatedly"

// outages counts how often a healthy instance has failed, or has left without a drain.
type outages struct {
	failures int
	exits    int  // the times that it was healthy until it left
	healthy  bool // in its last state
	down     bool // it has failed or drained, and has not been healthy since
}

func (o outages) repeated() bool { return o.failures+o.exits >= maxOutages }

// note records the instance's next state. s is zero if the instance is gone.
func (o *outages) note(s sighting) {
	gone := s == sighting{}
	failed := gone || s.status == registry.StatusCritical
	if gone && o.healthy {
		o.exits++
	} else if failed && !o.down {
		o.failures++
	}
	o.healthy = s.healthy()
	o.down = !o.healthy && (o.down || failed || s.drained())
}

// A departure is a healthy instance that is gone without a drain, or has left repeatedly.
type departure struct {
	ref  registry.Ref
	veto string
}

// judgeDepartures returns a veto if at least half of a service's instances have left. Replacements
// count only if they have left too, since they would otherwise hide a value that ends every copy.
// It judges only h.services, because recycled workers with their own instances all leave in time.
func (h *serviceHealth) judgeDepartures(departures []departure) string {
	total, left := make(map[registry.Ref]int), make(map[registry.Ref]int)
	for ref := range h.healthy {
		total[serviceOf(ref)]++
	}
	for _, d := range departures {
		left[serviceOf(d.ref)]++
		if _, ok := h.healthy[d.ref]; !ok {
			total[serviceOf(d.ref)]++
		}
	}

	for _, d := range departures {
		service := serviceOf(d.ref)
		if slices.Contains(h.services, service) && 2*left[service] >= total[service] {
			return fmt.Sprintf("%s; %d of %d instances have left", d.veto, left[service], total[service])
		}
	}
	return ""
}

// countOutages replays an instance's history between two sightings, unless that has been compacted.
func (h *serviceHealth) countOutages(ctx context.Context, ref registry.Ref, from, to sighting) error {
	if from.created == to.created && from.transitions == to.transitions {
		return nil
	}

	o, known := h.outages[ref]
	if !known {
		o.healthy, o.down = from.healthy(), !from.healthy()
	}
	registered, err := h.changes(ctx, ref.InstanceKey(), from.revision, to.revision)
	checked, checkedErr := h.changes(ctx, ref.HealthKey(), from.revision, to.revision)
	err = errors.Join(err, checkedErr)

	revisions := slices.Concat(registered, checked)
	slices.Sort(revisions)
	for _, revision := range slices.Compact(revisions) {
		if err != nil || o.failures >= maxOutages || (o.repeated() && !h.allowExits) {
			break
		}
		// An override drains an instance without a change to its own keys.
		for _, at := range []int64{revision - 1, revision} {
			instances, listErr := h.list(ctx, at, ref)
			if err = errors.Join(err, listErr); err == nil {
				o.note(instances[ref])
			}
		}
	}
	if err != nil && !errors.Is(err, sdk.ErrCompacted) {
		return err
	}
	o.note(to)
	h.outages[ref] = o
	return nil
}

// changes returns the revisions after from at which key was written or deleted, up to the write
// that is current at the revision to.
func (h *serviceHealth) changes(ctx context.Context, key string, from, to int64) (revisions []int64, err error) {
	r, err := h.get(ctx, key, to)
	last, _ := r.First()
	if err != nil || last.ModRevision <= from {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()
	for batch, err := range h.client.Watch(ctx, key, sdk.WithRev(from+1)) {
		if err != nil {
			return nil, err
		}
		for _, e := range batch.Events {
			revisions = append(revisions, e.KV.ModRevision)
			if e.KV.ModRevision >= last.ModRevision {
				return revisions, nil
			}
		}
	}
	return revisions, nil
}
