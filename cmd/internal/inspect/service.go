package inspect

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/registry"
)

type instanceList struct {
	Head
	Instances []instance      `json:"instances"`
	Next      string          `json:"next,omitempty"`
	Missing   []phrase.Phrase `json:"missing"`
}

// instance holds the details of an instance that /v1/services omits.
type instance struct {
	ID        string          `json:"id"`
	Owner     string          `json:"owner,omitempty"`
	Lease     string          `json:"lease,omitempty"`
	TTL       int64           `json:"ttl,omitempty"`
	Remaining *int64          `json:"remaining,omitempty"`
	Checks    []check         `json:"checks"`
	Output    string          `json:"output,omitempty"`
	Since     time.Time       `json:"since,omitzero"`
	By        *explain.Writer `json:"by,omitempty"`
}

type check struct {
	ID     string `json:"id"`
	Status string `json:"status"`
}

func (a *API) service(ctx context.Context, q *query) (any, error) {
	ref, limit := q.service("name"), q.limit(200)
	below := ref.InstanceKey()
	r, err := a.readAll(ctx, q, prefix(below))
	if err != nil {
		return nil, err
	}
	list := instanceList{Head: r.Head, Instances: []instance{}}
	var revs, leases []int64
	for rec := range r.at.Live(page(below, below+q.Get("from"))) {
		ref.ID = string(rec.Key()[len(below):])
		if len(revs) == limit {
			list.Next = ref.ID
			break
		}
		stored, err := registry.DecodeInstance(ref, rec.Value())
		if err != nil {
			continue // the registry also skips invalid records, and the explain route reports them
		}
		lease, _ := r.view.Leases.Lookup(rec.Lease())
		in := instance{ID: ref.ID, Owner: stored.Owner, Lease: explain.LeaseID(lease.ID), TTL: lease.TTL, Checks: []check{}}
		r.addHealth(&in, ref)
		list.Instances, revs, leases = append(list.Instances, in), append(revs, rec.ModRevision()), append(leases, lease.ID)
	}
	memory := a.readJournals(ctx, r, revs)
	for i, left := range a.remainingTTLs(ctx, r, leases) {
		list.Instances[i].Remaining, list.Instances[i].By = left, memory.Writer(revs[i])
	}
	list.Missing = memory.Missing
	return list, nil
}

func (r *reader) addHealth(in *instance, ref registry.Ref) {
	h, err := registry.DecodeHealth(ref, r.at.Get([]byte(ref.HealthKey())).Value())
	if err != nil || !r.readable(point(ref.HealthKey())) {
		return
	}
	in.Output = h.Reason
	// encoding/json cannot encode a year after 9999.
	if since := time.UnixMilli(h.SinceUnixMS).UTC(); h.SinceUnixMS > 0 && since.Year() <= 9999 {
		in.Since = since
	}
	for _, id := range slices.Sorted(maps.Keys(h.Checks)) {
		in.Checks = append(in.Checks, check{id, h.Checks[id].String()})
	}
}
