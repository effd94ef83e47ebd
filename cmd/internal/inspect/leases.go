package inspect

import (
	"context"
	"net/http"
	"sync"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/lease"
)

type leaseList struct {
	Head
	Count  int          `json:"count"`
	Leases []leaseEntry `json:"leases"`
	Next   string       `json:"next,omitempty"`
}

type leaseEntry struct {
	ID        string   `json:"id"`
	TTL       int64    `json:"ttl"`
	Remaining *int64   `json:"remaining,omitempty"`
	Suspect   bool     `json:"suspect,omitempty"`
	KeyCount  int      `json:"key_count"`
	Keys      [][]byte `json:"keys"`
	// Writable reports whether the caller may write all of the keys, which revoking requires.
	Writable bool `json:"writable"`
}

func (a *API) leases(ctx context.Context, q *query) (any, error) {
	id, from, limit := q.lease("id"), q.lease("from"), q.limit(100)
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	table, list := r.view.Leases, leaseList{Head: r.Head, Leases: []leaseEntry{}}
	var ids []int64
	add := func(l lease.Lease, maxKeys int) {
		keys := table.Keys(l.ID)
		ids, list.Leases = append(ids, l.ID), append(list.Leases, leaseEntry{
			ID: explain.LeaseID(l.ID), TTL: l.TTL, Suspect: l.Suspect != 0,
			KeyCount: len(keys), Keys: append([][]byte{}, keys[:min(len(keys), maxKeys)]...),
			Writable: r.root || r.permit.WriteLease(l.ID) == nil,
		})
	}
	switch l, found := table.Lookup(id); {
	case q.Get("id") == "":
		for l := range table.Each {
			// Any user may revoke a lease that has no keys, so only root sees the IDs of such
			// leases.
			if !r.root && (r.permit.ReadLease(l.ID) != nil || len(table.Keys(l.ID)) == 0) {
				continue
			}
			switch list.Count++; {
			case uint64(l.ID) < uint64(from):
			case len(ids) < limit:
				add(l, 10)
			case list.Next == "":
				list.Next = explain.LeaseID(l.ID)
			}
		}
	case !found:
		return nil, newError(http.StatusNotFound, "no_lease", "lease", q.Get("id"))
	case r.permit.ReadLease(id) != nil:
		return nil, newError(http.StatusForbidden, "permission", "what", "lease "+explain.LeaseID(id))
	default:
		list.Count = 1
		add(l, MaxLimit)
	}
	for i, left := range a.remainingTTLs(ctx, r, ids) {
		list.Leases[i].Remaining = left
	}
	return list, nil
}

// remainingTTLs queries the leader for the seconds left on each lease. An entry is nil if its query
// failed.
func (a *API) remainingTTLs(ctx context.Context, r *reader, ids []int64) []*int64 {
	const concurrency = 64
	left := make([]*int64, len(ids))
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	defer yieldIfSlow(ctx)()
	var wg sync.WaitGroup
	for first := range min(concurrency, len(ids)) {
		wg.Go(func() {
			for i := first; i < len(ids) && !r.Stale && ctx.Err() == nil; i += concurrency {
				if seconds, _, err := a.node.LeaseRemaining(ctx, ids[i]); err == nil {
					left[i] = &seconds
				}
			}
		})
	}
	wg.Wait()
	return left
}
