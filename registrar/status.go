package registrar

import (
	"errors"
	"fmt"
	"slices"

	"github.com/musterhq/muster/internal/registry"
)

// Status describes the state of a registrar. Instances are listed as ns/svc/id, sorted.
type Status struct {
	// Lease is 0 if none is held.
	Lease int64 `json:"lease"`
	// Registered lists the instances that were put into traffic. Pending lists those that are
	// waiting for an address or for their checks to pass for the first time. Blocked lists those
	// that another registrar holds.
	Registered []string `json:"registered"`
	Pending    []string `json:"pending"`
	Blocked    []string `json:"blocked"`
	// Holders maps each blocked instance to the owner of its record, if that is not this node. An
	// agent's or registrar's records have its node name as their owner.
	Holders map[string]string `json:"holders,omitempty"`
	// Rejected lists the instances whose last write was rejected by the store. The field Problems
	// gives the causes.
	Rejected []string `json:"rejected,omitempty"`
	Draining bool     `json:"draining"`
	// Ready reports that all instances are registered, their checks are passing or warning, and all
	// state is saved.
	Ready bool `json:"ready"`
	// Error is the last error that stopped all writes, empty if there is none.
	Error string `json:"error,omitempty"`
	// Problems describes each problem and its remedy: rejected instances, state files that are
	// damaged or cannot be written, and clones of this host.
	Problems []string `json:"problems,omitempty"`
}

// Status returns the registrar's state.
func (r *Registrar) Status() Status {
	r.mu.Lock()
	s := r.mu.status
	s.Draining, s.Ready = r.mu.draining, s.Ready && !r.mu.draining
	r.mu.Unlock()
	s.Problems = slices.Concat(s.Problems, r.file.Problems(), r.reports.table.Problems())
	return s
}

// publish updates the status from the reconciler's state. If the argument "drained" is true, it
// also wakes any call of Drain that is waiting.
func (r *Registrar) publish(drained bool, resolveErr error) {
	rc := r.reconciler
	s := Status{Registered: []string{}, Blocked: []string{}, Error: errorText(errors.Join(resolveErr, rc.lastErr))}
	if rc.lease.inUse() {
		s.Lease = rc.lease.id
	}
	holders := map[string]string{}
	for ref, in := range rc.instances {
		if in.stored != nil && in.stored.state != registry.StateStarting {
			s.Registered = append(s.Registered, ref.String())
		}
		if in.conflict != nil && !in.waitsToDisplace() {
			s.Blocked = append(s.Blocked, ref.String())
			if holder := in.conflict.holder; holder != "" && holder != rc.lease.owner {
				holders[ref.String()] = holder
			}
		}
	}
	if len(holders) > 0 {
		s.Holders = holders
	}
	rejections := rc.instances.rejections()
	for _, ref := range sortedRefs(rejections) {
		s.Rejected, s.Problems = append(s.Rejected, ref.String()), append(s.Problems, rejections[ref].problem)
	}
	if rc.lease.shared != 0 {
		s.Problems = append(s.Problems, sharedProblem(rc.lease.owner))
	}
	if rc.lease.saveErr != nil {
		s.Problems = append(s.Problems, fmt.Sprintf(
			"the lease cannot be reused after a restart: %v: "+
				"free some disk space, or correct the directory's permissions", rc.lease.saveErr))
	}
	if err := r.reports.table.Err(); err != nil {
		s.Problems = append(s.Problems, fmt.Sprintf(
			"the reported statuses of ttl checks will be lost on restart: %v: free some disk space, or correct the directory's permissions", err))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	ready := len(s.Blocked) == 0 && len(s.Problems) == 0 && s.Error == "" && r.mu.defs != nil
	for ref, d := range r.mu.defs {
		ref = rc.copies.stored(ref)
		if d.heldBack != "" {
			s.Problems = append(s.Problems, fmt.Sprintf("%s is held back: %s", ref, d.heldBack))
		}
		in := rc.instances.get(ref)
		h, ok, t := in.record(), in.stored != nil, in.tracker
		unproven := rc.rebooted && t != nil && !t.passedOnce && h.health != nil && !h.health.Status.Serving()
		if (!ok && in.conflict == nil && in.rejection == nil) || unproven ||
			h.state == registry.StateStarting || in.waitsToDisplace() {
			s.Pending = append(s.Pending, ref.String())
		}
		ready = ready && ok && (len(d.checks) == 0 && h.health == nil || h.health != nil && h.health.Status.Serving())
	}
	for _, names := range [][]string{s.Registered, s.Pending, s.Blocked, s.Problems} {
		slices.Sort(names)
	}
	s.Ready = ready && !r.mu.draining
	r.mu.status, r.mu.spare = s, rc.lease.spare
	if drained && r.mu.drained != nil {
		close(r.mu.drained)
		r.mu.drained = nil
	}
}

func sharedProblem(node string) string {
	return fmt.Sprintf("another host uses the node name %q and a copy of this lease file: give the cloned host its own node name and an empty data directory", node)
}
