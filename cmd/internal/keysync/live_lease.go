package keysync

import (
	"context"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
)

// Most leases show that a program is alive. Some are never renewed, and only give their keys a
// deadline. Such a key comes back on its lease, and so keeps its deadline.

var (
	overrideKey = prefixes{keyspace.Overrides, keyspace.NodeOverrides}
	noteKey     = prefixes{keyspace.Notes, keyspace.NodeNotes}
)

// hasDeadline reports whether the lease of e, if it has one, is only a deadline. That is so for an
// operator's overrides and notes, a topic's messages and a queue's deduplication IDs.
func (e *entry) hasDeadline() bool {
	_, _, isMessage := parseMessageKey(e.key)
	return isMessage || overrideKey.match(e.key) || noteKey.match(e.key) ||
		strings.Contains(e.key, "/dedup/") && itemID.Match(e.value)
}

// A leaseCache holds whether each lease that was looked up exists.
type leaseCache map[int64]bool

func (l leaseCache) isAlive(ctx context.Context, c Cluster, id int64) (bool, error) {
	if alive, known := l[id]; known || id == 0 {
		return alive, nil
	}
	err := c.persist(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, c.timeout())
		defer cancel()
		resp, err := pb.NewLeaseClient(c.Conn).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id})
		l[id] = err == nil && resp.TTL >= 0
		return err
	})
	return l[id], err
}

// checkLeases drops the keys whose deadline has passed.
func (k *protector) checkLeases(ctx context.Context) error {
	for i := range k.plan.Changes {
		c := &k.plan.Changes[i]
		if c.lease == 0 {
			continue
		}
		alive, err := k.leases.isAlive(ctx, k.Cluster, c.lease)
		if err != nil {
			return err
		}
		alive = alive && k.since != 0 // another cluster's lease IDs mean nothing here
		if alive && c.kind == override {
			// Only root may use an empty lease that an enrolled agent was granted.
			_, err := k.txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{modifiedAt(c.Key, -1)}, Success: c.ops()})
			alive = !isDenied(err)
		}
		if c.needsLease = !alive; c.needsLease && c.timeLeft() <= 0 {
			c.skip = Expired
		}
	}
	return nil
}

// timeLeft returns the seconds until the deadline that an override records, and 0 for other keys.
// It can be positive after the lease has ended, because replacing an override revokes its lease.
func (c *Change) timeLeft() int64 {
	if c.kind != override {
		return 0
	}
	o, _ := registry.DecodeOverride(registry.Ref{}, c.New) // an invalid one has no deadline
	return min(o.UntilUnix-time.Now().Unix(), int64(registry.MaxOverride/time.Second))
}

// grantLeases gives each change that needs one a lease until its deadline. The lease of a write
// that fails stays empty, and expires.
func (w *write) grantLeases(ctx context.Context) error {
	for _, c := range w.changes {
		if !c.needsLease {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, w.timeout())
		resp, err := pb.NewLeaseClient(w.Conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: max(c.timeLeft(), 1)})
		cancel()
		if err != nil {
			return err
		}
		c.lease, c.needsLease = resp.ID, false
	}
	return nil
}
