package sweep

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// Sidecars and programs that connect through an agent have leases of their own, which they cannot
// renew without it. An instance is stranded if such a lease is about to expire while the agent of
// its node is silent. It is then kept like the agent's own instances.
//
// A short lease expires before a frozen agent has missed a renewal. The agent therefore also counts
// as silent until it has renewed its own lease after the program's renewal was due.

// expiringProgramLeases returns the leases that hold instances and are about to expire, except for
// those of the agents and of the directly connected registrars.
func (s *Sweeper) expiringProgramLeases(ctx context.Context) (renewals, error) {
	ids := s.state.programLeases
	for _, h := range s.state.hosts.records {
		delete(ids, h.Lease)
	}
	maps.DeleteFunc(ids, func(id int64, _ bool) bool {
		_, exists := s.state.leases.Lookup(id)
		return !exists
	})
	if len(ids) == 0 {
		return nil, nil
	}

	found, err := s.node.LateRenewals(ctx, slices.Collect(maps.Keys(ids)))
	maps.DeleteFunc(found, func(id int64, _ lease.Renewal) bool { return !renewals(found).isExpiring(id) })
	if len(found) > 0 {
		for _, id := range s.sidecarLeases() {
			delete(found, id)
		}
	}
	return found, err
}

// findStranded returns the stranded instances of the expiring leases, and adds their leases to late.
func (s *Sweeper) findStranded(
	ctx context.Context, v *machine.View, late, expiring renewals, now time.Time,
) (stranded []registry.Ref) {
	ctx, cancel := context.WithTimeout(ctx, maxAnswerDelay) // hosts that are left over stay in doubt
	defer cancel()
	renewed := map[*sweptHost]time.Time{}
	hasRenewedSince := func(h *sweptHost, t time.Time) bool {
		if _, asked := renewed[h]; !asked {
			renewed[h] = s.lastRenewal(ctx, h.Lease, now)
		}
		return renewed[h].After(t)
	}
	for _, h := range s.state.hosts.records {
		if !h.doubted.IsZero() && (h.isSilent(v, late) || hasRenewedSince(h, h.doubted)) {
			h.doubted = time.Time{}
		}
	}

	for id, r := range expiring {
		heard := now.Add(r.Remaining - r.TTL)
		for _, key := range v.Leases.Keys(id) {
			ref, h := s.state.hosts.hostOf(v, key)
			if h == nil || s.state.hosts.outlivedAgent(h, heard) {
				continue
			}
			if changeOf(v, kept.Key(ref)).rev != 0 {
				late[id] = r // the record stays while the program reconnects
			}

			switch due := heard.Add(r.TTL / 2); {
			case h.isSilent(v, late):
				h.silent = now
			case hasRenewedSince(h, due):
				continue
			default:
				h.doubted = latest(h.doubted, due)
			}
			late[id], stranded = r, append(stranded, ref)
		}
	}
	return stranded
}

// lastRenewal returns when a lease was renewed, up to a second too early, or zero if that is unknown.
func (s *Sweeper) lastRenewal(ctx context.Context, id int64, now time.Time) time.Time {
	remaining, granted, err := s.node.LeaseRemaining(ctx, id)
	if err != nil {
		return time.Time{}
	}
	return now.Add(time.Duration(remaining-granted) * time.Second)
}

// hostOf returns the instance with the given key, and its host. The host is nil if the key is not
// that of an instance, or if its node has no agent.
func (s *hostRecords) hostOf(v *machine.View, key []byte) (registry.Ref, *sweptHost) {
	kind, ref, _ := registry.ParseKey(string(key))
	stored, exists := v.KV.Get(key)
	if kind != registry.KindInstance || !exists {
		return ref, nil
	}

	in, err := registry.DecodeInstance(ref, stored.Value())
	if h := s.records[in.Node]; err == nil && h != nil && !h.Inferred && h.Lease != stored.Lease() {
		return ref, h
	}
	return ref, nil
}

// outlivedAgent reports whether a lease that was renewed at the given time cannot have depended on
// the agent of h. An election looks like a renewal.
func (s *hostRecords) outlivedAgent(h *sweptHost, renewed time.Time) bool {
	return !h.ended.IsZero() && renewed.Sub(latest(h.ended, s.elected)) > expirySlack
}

// isSilent reports whether the host's agent has stopped, or has missed a renewal.
func (h *sweptHost) isSilent(v *machine.View, late renewals) bool {
	_, isLate := late[h.Lease]
	_, leased := v.Leases.Lookup(h.Lease)
	return isLate || !h.Stopped.IsZero() || h.State(leased, false) != hostrecord.Up
}

// couldReconnect reports whether the agent has been back for so long that the program of r would
// have registered again. A dead agent misses a renewal within that time.
func (k *keeper) couldReconnect(h *sweptHost, r *kept.Record) bool {
	if h.isSilent(k.view, k.late) {
		h.silent = k.now
	}
	ttl := max(r.Until.Sub(r.Heard)-k.hosts.suspectTime, time.Duration(h.lease.TTL)*time.Second)
	return h.doubted.IsZero() && k.now.Sub(latest(h.read, h.silent)) >= overdueAfter(ttl)
}
