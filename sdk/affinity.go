package sdk

import (
	"bytes"
	"context"
	"crypto/sha256"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

// affinityTimeout is how long a stream waits for a connection to the member that its key selects.
const affinityTimeout = time.Second

// pickByAffinity returns the member that a [clientinfo.Affinity] among opts selects, or nil if there
// is no such option or no usable member. Clients with the same endpoints select the same member, and
// the same next one if that fails. Only the endpoints are candidates, because the addresses that
// members advertise may be unreachable, as behind a load balancer.
func (f *failover) pickByAffinity(ctx context.Context, opts []grpc.CallOption) *member {
	for _, opt := range opts {
		if a, ok := opt.(clientinfo.Affinity); ok && f.hasChoice.Load() {
			for _, m := range f.rank(a.Key) {
				if f.connect(ctx, m) {
					return m
				}
			}
		}
	}
	return nil
}

// rank returns the members that have not failed recently, in the order of rendezvous hashing.
func (f *failover) rank(key string) []*member {
	f.mu.Lock()
	ranked := slices.DeleteFunc(slices.Clone(f.mu.members), func(m *member) bool { return time.Now().Before(m.avoid) })
	f.mu.Unlock()

	weight := func(m *member) []byte {
		sum := sha256.Sum256([]byte(m.addr + " " + key))
		return sum[:]
	}
	slices.SortFunc(ranked, func(a, b *member) int { return bytes.Compare(weight(a), weight(b)) })
	return ranked
}

// connect dials m if the budget allows it, and reports whether m is connected within affinityTimeout.
func (f *failover) connect(ctx context.Context, m *member) bool {
	if m.ready() {
		return true
	}
	f.mu.Lock()
	mayDial := !m.idle() || f.mayDialLocked()
	f.mu.Unlock()
	if !mayDial {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, affinityTimeout)
	defer cancel()
	return m.cc.dialAndWait(ctx)
}
