package v3rpc

import (
	"context"
	"sync"

	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/pulse"
)

// auditedKeys reports whether a keep-alive stream asked for audits, and returns the keys it named.
func auditedKeys(ctx context.Context) (keys []string, ok bool) {
	values := metadata.ValueFromIncomingContext(ctx, pulse.AuditKey)
	if len(values) == 0 || values[0] != pulse.Version || len(values) > 1+pulse.MaxAudited {
		return nil, false
	}
	return values[1:], true
}

// maxAuditBytes is the total size of a lease's keys above which the member sends no audit. The
// client then lists the keys, which is subject to the limits on expensive reads.
const maxAuditBytes = budget.Small

// maxDigestedValue bounds the cost of an audit. A larger value makes the digests differ, so that the
// client relies on the revisions.
const maxDigestedValue = 4 << 10

// audit summarizes a lease's keys. It fails unless the caller may read all of them.
func (l *leaseServer) audit(ctx context.Context, v *machine.View, id int64, named []string) (a pulse.Audit, ok bool) {
	p, err := permit(ctx, v)
	if err != nil {
		return a, false
	}
	facts := l.facts.get(v, id)
	if facts.reader != p.Access() {
		if _, exists := v.Leases.Lookup(id); !exists || v.Leases.KeysExceed(id, maxAuditBytes) || p.ReadLease(id) != nil {
			return a, false
		}
		facts.reader = p.Access()
		facts.summarize(v, id)
		l.facts.put(v, id, facts)
	}
	a = pulse.Audit{Revision: v.KV.Rev(), Names: facts.names, Contents: facts.contents, Newest: facts.newest, Repeats: true}
	for i, name := range named {
		key := []byte(name)
		if p.Read(key, nil) != nil {
			a.Named[i] = -1
		} else if r, ok := v.KV.Get(key); ok {
			a.Named[i] = r.ModRevision()
		}
	}
	return a, true
}

// leaseFacts are results that hold until one of a lease's keys changes.
type leaseFacts struct {
	// renewer and reader are permissions that suffice to renew the lease and to read its keys, or nil.
	renewer, reader *auth.Access
	// The summary of the keys is set if reader is.
	names, contents pulse.Digest
	newest          int64
}

func (f *leaseFacts) summarize(v *machine.View, id int64) {
	f.names, f.contents, f.newest = 0, 0, 0
	for _, key := range v.Leases.Keys(id) {
		f.names = pulse.Add(f.names, key)
		if r, ok := v.KV.Get(key); ok {
			f.newest = max(f.newest, r.ModRevision())
			if len(r.Value()) <= maxDigestedValue {
				f.contents = pulse.Add(f.contents, key, r.Value())
			}
		}
	}
}

// A factCache spares a renewal from visiting the keys of a lease that has not changed. It learns of
// changes from the store's events, and so holds only leases that have keys. Its zero value is ready.
type factCache struct {
	mu     sync.Mutex // guards the fields below
	rev    int64      // the revision at which the facts hold
	leases map[int64]leaseFacts
}

// revisionsPerLease is the number of revisions whose events take as long to read as one lease's keys.
const revisionsPerLease = 32

// get returns what is known about a lease in v.
func (c *factCache) get(v *machine.View, id int64) leaseFacts {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch rev := v.KV.Rev(); {
	case rev < c.rev:
		return leaseFacts{}
	case c.rev < v.KV.CompactRev() || rev-c.rev > revisionsPerLease*int64(len(c.leases)):
		c.leases = nil
	case rev > c.rev:
		_ = v.KV.Events(c.rev+1, rev, func(e mvcc.Event) bool { // these revisions are not compacted
			delete(c.leases, e.KV.Lease())
			if e.Prev != nil {
				delete(c.leases, e.Prev.Lease())
			}
			return true
		})
	}
	c.rev = v.KV.Rev()
	return c.leases[id]
}

// put stores the facts of a lease in v, unless get has since been called with a later view.
func (c *factCache) put(v *machine.View, id int64, f leaseFacts) {
	if !v.Leases.KeysExceed(id, 0) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rev != v.KV.Rev() {
		return
	}
	if c.leases == nil {
		c.leases = map[int64]leaseFacts{}
	}
	c.leases[id] = f
}
