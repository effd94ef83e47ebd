package registry

import (
	"context"
	"errors"
	"slices"

	"github.com/musterhq/muster/internal/client/paging"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/sdk"
)

// A Record is a stored registration.
type Record struct {
	Ref      Ref
	Instance Instance
	// Health is nil if the instance has no health key in the store.
	Health *Health
	// Override is the effective override of the instance or its node, or nil. Only List sets it.
	Override *Override
	// Suspect reports that the holder of the instance's lease has gone silent, and the cluster has
	// not revoked the lease yet. SuspectEarly is then set unless the lease has expired. SuspectRev
	// and CreateRev are the revisions at which the instance became suspect and was created. Only
	// List sets these fields.
	Suspect, SuspectEarly bool
	SuspectRev, CreateRev int64
	// Rev and Lease are the mod revision and lease of the instance key. HealthLease is the lease of
	// the health key.
	Rev, Lease, HealthLease int64
	// Err is the error from decoding the stored values, if any.
	Err error
}

func newRecord(ref Ref, in, health *sdk.GetResult) Record {
	rec := Record{Ref: ref}
	if in != nil {
		if kv, ok := in.First(); ok {
			rec.Rev, rec.Lease = kv.ModRevision, kv.Lease
			rec.Instance, rec.Err = DecodeInstance(ref, kv.Value)
		}
	}
	if health != nil {
		if kv, ok := health.First(); ok {
			rec.setHealth(kv)
		}
	}
	return rec
}

func (rec *Record) setHealth(kv sdk.KV) {
	rec.HealthLease = kv.Lease
	h, err := DecodeHealth(rec.Ref, kv.Value)
	if err != nil {
		rec.Err = errors.Join(rec.Err, err)
		h = Health{Status: StatusUnknown}
	}
	rec.Health = &h
}

func (rec *Record) setOverride(kv sdk.KV) {
	o, err := DecodeOverride(rec.Ref, kv.Value)
	rec.Err = errors.Join(rec.Err, err)
	rec.Override = &o
}

// Fetch reads the records of the given instances in as few transactions as possible. It omits
// instances that have neither an instance key nor a health key.
func (r *Registry) Fetch(ctx context.Context, refs ...Ref) (map[Ref]Record, error) {
	out := make(map[Ref]Record, len(refs))
	for batch := range slices.Chunk(refs, max(1, r.cfg.MaxOps/opsPerWrite)) {
		t := sdk.Txn{}
		for _, ref := range batch {
			t.Then = append(t.Then, sdk.OpGet(ref.InstanceKey()), sdk.OpGet(ref.HealthKey()))
		}
		res, err := r.cfg.Store.Txn(ctx, t)
		if err != nil {
			return nil, err
		}
		for k, ref := range batch {
			if rec := newRecord(ref, res.Results[2*k].Get, res.Results[2*k+1].Get); rec.Rev != 0 || rec.Health != nil {
				out[ref] = rec
			}
		}
	}
	return out, nil
}

// Get reads one instance and reports whether it exists.
func (r *Registry) Get(ctx context.Context, ref Ref) (Record, bool, error) {
	recs, err := r.Fetch(ctx, ref)
	rec := recs[ref]
	return rec, rec.Rev != 0, err
}

// listPage is the number of keys that List reads per request.
const listPage = 1000

// List returns instances, sorted by namespace, service and ID, and the revision at which it read
// them. It lists one service if ns and svc are both set, one namespace if only ns is set, and all
// namespaces if both are empty. Records that cannot be decoded are included, with Err set.
func (r *Registry) List(ctx context.Context, ns, svc string) ([]Record, int64, error) {
	return r.ListAt(ctx, ns, svc, 0)
}

// ListAt is like List but reads at revision rev, or at the current revision if rev is 0. It returns
// sdk.ErrCompacted if rev has been compacted.
func (r *Registry) ListAt(ctx context.Context, ns, svc string, rev int64) ([]Record, int64, error) {
	var out []Record
	at := map[Ref]int{}
	rev, err := r.scan(ctx, instancesPrefix(keyspace.Instances, ns, svc), rev, func(ref Ref, kv sdk.KV) {
		rec := Record{Ref: ref, Rev: kv.ModRevision, CreateRev: kv.CreateRevision, Lease: kv.Lease}
		rec.Instance, rec.Err = DecodeInstance(ref, kv.Value)
		if rec.Instance.Worker && !r.cfg.Workers {
			return
		}
		at[ref] = len(out)
		out = append(out, rec)
	})
	if err != nil {
		return nil, 0, err
	}
	_, err = r.scan(ctx, instancesPrefix(keyspace.Health, ns, svc), rev, func(ref Ref, kv sdk.KV) {
		if k, ok := at[ref]; ok {
			out[k].setHealth(kv)
		}
	})
	if err != nil {
		return nil, 0, err
	}
	_, err = r.scan(ctx, instancesPrefix(keyspace.Overrides, ns, svc), rev, func(ref Ref, kv sdk.KV) {
		if k, ok := at[ref]; ok {
			out[k].setOverride(kv)
		}
	})
	if err != nil {
		return nil, 0, err
	}
	err = r.readPages(ctx, keyspace.NodeOverrides, &rev, func(kv sdk.KV) {
		if _, ref, err := ParseKey(kv.Key); err == nil {
			for k := range out {
				if out[k].Instance.Node == ref.ID {
					o, err := DecodeOverride(ref, kv.Value)
					out[k].Err = errors.Join(out[k].Err, err)
					out[k].Override = out[k].Override.OnNode(ref.ID, &o)
				}
			}
		}
	})
	if err != nil {
		return nil, 0, err
	}
	marks := map[int64]sdk.KV{}
	err = r.readPages(ctx, keyspace.Suspects, &rev, func(kv sdk.KV) {
		if lease, ok := ParseSuspect(kv.Key); ok {
			marks[lease] = kv
		}
	})
	for k := range out {
		if mark, ok := marks[out[k].Lease]; ok {
			out[k].Suspect, out[k].SuspectEarly, out[k].SuspectRev = true, suspicion.Decode(mark.Value).Early, mark.CreateRevision
		}
	}
	return out, rev, err
}

// ListBare returns the records of a service's instances and workers with nothing but their instance
// keys. Unlike List, it needs no permission for other keys.
func (r *Registry) ListBare(ctx context.Context, ns, svc string) ([]Record, error) {
	var out []Record
	_, err := r.scan(ctx, instancesPrefix(keyspace.Instances, ns, svc), 0, func(ref Ref, kv sdk.KV) {
		out = append(out, newRecord(ref, &sdk.GetResult{KVs: []sdk.KV{kv}}, nil))
	})
	return out, err
}

// scan calls fn for each well-formed key under prefix at revision rev (0 for the current one), and
// returns the revision read.
func (r *Registry) scan(ctx context.Context, prefix string, rev int64, fn func(Ref, sdk.KV)) (int64, error) {
	err := r.readPages(ctx, prefix, &rev, func(kv sdk.KV) {
		if _, ref, err := ParseKey(kv.Key); err == nil {
			fn(ref, kv)
		}
	})
	return rev, err
}

// readPages reads a prefix page by page at revision *rev. If *rev is 0, it is set to the current
// revision.
func (r *Registry) readPages(ctx context.Context, prefix string, rev *int64, fn func(sdk.KV)) error {
	keys := paging.Range{Start: prefix, End: sdk.PrefixEnd(prefix), Limit: listPage, Rev: rev}
	return keys.Each(ctx, r.cfg.Store, fn)
}
