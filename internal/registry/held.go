package registry

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

// heldKey returns the instance's marker key for the given lease. The marker records that the
// instance was registered under that lease, and remains after another registrant has overwritten
// the instance key.
func (r Ref) heldKey(lease int64) string {
	return keyspace.Held + r.String() + "/" + strconv.FormatUint(uint64(lease), 16)
}

// A Loss is a registration that is no longer attached to the lease that created it.
type Loss struct {
	Ref Ref
	// Now is the record that replaced the registration, or nil if the instance was removed.
	Now *Record
}

// Lost returns the registrations of a lease that were removed or taken over by another lease. keys
// must list all keys attached to the lease. Lost only detects instances registered with
// Config.Held.
func (r *Registry) Lost(ctx context.Context, keys []string) ([]Loss, error) {
	attached := make(map[string]bool, len(keys))
	for _, k := range keys {
		attached[k] = true
	}
	var refs []Ref
	for _, k := range keys {
		if held, ok := strings.CutPrefix(k, keyspace.Held); ok {
			if part := strings.Split(held, "/"); len(part) == 4 && !attached[keyspace.Instances+strings.Join(part[:3], "/")] {
				refs = append(refs, Ref{NS: part[0], Svc: part[1], ID: part[2]})
			}
		}
	}
	if len(refs) == 0 {
		return nil, nil
	}
	slices.SortFunc(refs, func(a, b Ref) int { return strings.Compare(a.String(), b.String()) })
	records, err := r.Fetch(ctx, refs...)
	if err != nil {
		return nil, err
	}
	lost := make([]Loss, 0, len(refs))
	for _, ref := range refs {
		l := Loss{Ref: ref}
		if rec := records[ref]; rec.Rev != 0 {
			l.Now = &rec
		}
		lost = append(lost, l)
	}
	return lost, nil
}

// evictedMark is the value that Evict stores in the marker key of an instance that it removes.
const evictedMark = "evicted"

// Evict removes an instance that is attached to lease, on behalf of a caller that may not own the
// lease. TakeLosses reports the removal to the lease's owner once.
func (r *Registry) Evict(ctx context.Context, lease int64, ref Ref) error {
	if lease != 0 {
		in, held := ref.InstanceKey(), ref.heldKey(lease)
		res, err := r.cfg.Store.Txn(ctx, sdk.Txn{
			If:   []sdk.Cmp{sdk.CmpLease(in, "=", lease), sdk.CmpLease(held, "=", lease)},
			Then: []sdk.Op{sdk.OpDelete(in), sdk.OpDelete(ref.HealthKey()), sdk.OpPut(held, []byte(evictedMark), sdk.WithIgnoreLease())},
		})
		if err == nil && res.Succeeded {
			return nil
		}
		if err != nil && !errors.Is(err, sdk.ErrNoSpace) && !errors.Is(err, sdk.ErrPermissionDenied) {
			return err
		}
	}
	// The marker key was not set to evictedMark, so TakeLosses will report this removal on every
	// call.
	return New(Config{Store: r.cfg.Store}).Deregister(ctx, lease, ref)
}

// TakeLosses is like Lost, but reports an instance removed by Evict only once. An instance that is
// now attached to another lease is reported on every call.
func (r *Registry) TakeLosses(ctx context.Context, lease int64, keys []string) ([]Loss, error) {
	lost, err := r.Lost(ctx, keys)
	if err != nil {
		return nil, err
	}
	for batch := range slices.Chunk(lost, r.cfg.MaxOps) {
		var marks sdk.Txn
		for _, l := range batch {
			marks.Then = append(marks.Then, sdk.OpGet(l.Ref.heldKey(lease)))
		}
		// Read the marker keys before deleting any, so that reporting the same loss again causes no
		// write.
		res, err := r.cfg.Store.Txn(ctx, marks)
		for k := 0; err == nil && k < len(batch); k++ {
			if kv, _ := res.Results[k].Get.First(); string(kv.Value) == evictedMark && batch[k].Now == nil {
				_, err = r.cfg.Store.Txn(ctx, sdk.Txn{
					If:   []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)},
					Then: []sdk.Op{sdk.OpDelete(kv.Key)},
				})
			}
		}
		if err != nil {
			// The result is still valid. The evictions whose markers were not deleted will be
			// reported again.
			break
		}
	}
	return lost, nil
}

// Registers reports whether keys contains an instance key.
func Registers(keys []string) bool {
	return slices.ContainsFunc(keys, func(k string) bool { return strings.HasPrefix(k, keyspace.Instances) })
}
