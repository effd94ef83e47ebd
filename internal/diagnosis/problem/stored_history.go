package problem

import (
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// StoredHistory is the [History] of a store.
type StoredHistory struct {
	At *mvcc.Moment
	// When returns the time of a revision, which may be 0.
	When func(rev int64) Start
}

// Written implements [History].
func (h StoredHistory) Written(key string) Start {
	return h.When(h.At.Get([]byte(key)).ModRevision())
}

// WrittenAfter implements [History]. If that write is compacted or too far back, the earliest one
// that was read gives a bound.
func (h StoredHistory) WrittenAfter(key string, rev int64) Start {
	const maxRead = 1000
	first, read := h.At.Get([]byte(key)).ModRevision(), 0
	for rec := range h.At.Versions([]byte(key)) {
		if rec.ModRevision() <= rev {
			return h.When(first)
		}

		first, read = rec.ModRevision(), read+1
		if first == rec.CreateRevision() {
			return h.When(first)
		}
		if read == maxRead {
			break
		}
	}

	since := h.When(first).Since
	return Start{Since: since, AtLeast: !since.IsZero()}
}

// Deleted implements [History].
func (h StoredHistory) Deleted(p string) Start {
	var last int64
	for rec := range h.At.Deleted(interval.Prefix([]byte(p))) {
		last = max(last, rec.ModRevision())
	}
	return h.When(last)
}

// Starting implements [History].
func (h StoredHistory) Starting(ref registry.Ref) Start {
	const maxRead = 100
	var first int64
	read := 0
	for rec := range h.At.Versions([]byte(ref.InstanceKey())) {
		// A tombstone cannot be decoded.
		if in, err := registry.DecodeInstance(ref, rec.Value()); err != nil || in.State != registry.StateStarting {
			break
		}
		if first, read = rec.ModRevision(), read+1; read == maxRead {
			return Start{Since: h.When(first).Since, AtLeast: true}
		}
	}
	return h.When(first)
}

// Removed implements [History].
func (h StoredHistory) Removed(n catalog.ServiceName) (removed []Removal) {
	var settled int64
	for tombstone := range h.At.Deleted(interval.Point([]byte(hostrecord.VanishedKey(n.NS, n.Name)))) {
		settled = tombstone.ModRevision()
	}

	instances := interval.Prefix([]byte(registry.Ref{NS: n.NS, Svc: n.Name}.InstanceKey()))
	for tombstone := range h.At.Deleted(instances) {
		_, ref, err := registry.ParseKey(string(tombstone.Key()))
		if err != nil || tombstone.ModRevision() < settled {
			continue
		}
		for version := range h.At.Versions(tombstone.Key()) {
			if in, err := registry.DecodeInstance(ref, version.Value()); err == nil {
				removed = append(removed, Removal{in.ID, in.Node, tombstone.ModRevision()})
				break
			}
		}
	}
	return removed
}

// Withdrawal implements [History].
func (h StoredHistory) Withdrawal(key string) Withdrawal {
	current := h.At.Get([]byte(key))
	w := Withdrawal{Key: key, Created: current.CreateRevision(), Written: current.ModRevision()}
	for rec := range h.At.Versions([]byte(key)) {
		if o, err := registry.DecodeOverride(registry.Ref{}, rec.Value()); err != nil || o.Admin == "" {
			break
		}
		w.Began = rec.ModRevision()
	}
	return w
}

// Value implements [History].
func (h StoredHistory) Value(key string) []byte {
	if rec := h.At.Get([]byte(key)); rec != nil {
		return rec.Value()
	}
	return nil
}
