package v3rpc

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/machine"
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

// audit summarizes a lease's keys. It fails unless the caller may read all of them.
func audit(ctx context.Context, v *machine.View, id int64, named []string) (a pulse.Audit, ok bool) {
	p, err := permit(ctx, v)
	if err != nil || v.Leases.KeysExceed(id, maxAuditBytes) {
		return a, false
	}
	if _, exists := v.Leases.Lookup(id); !exists || p.ReadLease(id) != nil {
		return a, false
	}
	a.Revision = v.KV.Rev()
	for _, key := range v.Leases.Keys(id) {
		a.Names = pulse.Add(a.Names, key)
		if r, ok := v.KV.Get(key); ok {
			a.Newest = max(a.Newest, r.ModRevision())
		}
	}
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

// gatherTime is the shortest time between two batches of audited renewals.
const gatherTime = 100 * time.Millisecond

// A gatherer lets callers proceed in batches, so that their renewals share a quorum read and the
// packets between members. Without it, a fast network completes a read for nearly every renewal. It
// is used only for audited renewals: they come from registrars, which renew seconds early.
type gatherer struct {
	mu   sync.Mutex    // guards the fields below
	last time.Time     // when the last batch proceeded
	next chan struct{} // closed when the waiting batch may proceed; nil if there is none
}

// wait returns at once unless another batch has just proceeded.
func (g *gatherer) wait() {
	g.mu.Lock()
	if g.next == nil {
		left := gatherTime - time.Since(g.last)
		if left <= 0 {
			g.last = time.Now()
			g.mu.Unlock()
			return
		}
		g.next = make(chan struct{})
		time.AfterFunc(left, g.release)
	}
	next := g.next
	g.mu.Unlock()
	<-next
}

func (g *gatherer) release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.next)
	g.last, g.next = time.Now(), nil
}
