package sweep

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// A host chooses the TTL of its leases, so its instances could outlast its identity by any time. The
// leader therefore removes the instances of a revoked or replaced host that have not been written
// since the identity's cutoff. A new leader repeats this for all hosts, which is harmless.

const (
	// evictAfter gives a host that enrolls again the time to take over its instances.
	evictAfter = 45 * time.Second
	// A lease with at most shortTTL seconds expires before evictAfter, unless a client that still has
	// access renews it. Such a lease is left alone.
	shortTTL = 30
	// A lease that was renewed in the last renewedWithin seconds has a client that still has access.
	// The margin to evictAfter covers the time that an election adds to every lease.
	renewedWithin = 30
)

// evictions tracks the hosts whose instances must be removed.
type evictions struct {
	users   *auth.State          // the state that was read last
	cutoffs map[string]int64     // by user name, as last read
	due     map[string]time.Time // by user name
}

// follow schedules an eviction for each new cutoff.
func (e *evictions) follow(users *auth.State, now time.Time) {
	if users == e.users {
		return
	}
	e.users = users
	if e.cutoffs == nil {
		e.cutoffs, e.due = map[string]int64{}, map[string]time.Time{}
	}
	if len(e.cutoffs) > len(users.Identities()) {
		maps.DeleteFunc(e.cutoffs, func(user string, _ int64) bool { return users.Identity(user) == nil })
	}
	for _, id := range users.Identities() {
		if id.Cutoff == 0 || id.Cutoff == e.cutoffs[id.User()] {
			continue
		}
		e.cutoffs[id.User()] = id.Cutoff
		e.due[id.User()] = now.Add(evictAfter)
	}
}

// evictRevoked carries out the evictions that are due.
func (s *Sweeper) evictRevoked(ctx context.Context, v *machine.View, now time.Time) {
	e := &s.state.evictions
	e.follow(v.Auth, now)
	for user, due := range e.due {
		if now.Before(due) {
			continue
		}
		if id := v.Auth.Identity(user); id != nil {
			err := s.evict(ctx, id)
			if err == nil && id.Revoked != 0 {
				err = s.markLost(ctx, id, now)
			}
			if err != nil {
				s.log.Warn("cannot remove the instances of a revoked host; retrying", "node", id.Name, "error", err)
				e.due[user] = now.Add(retryAfter)
				return
			}
		}
		delete(e.due, user)
	}
}

// evict removes the instances that date from before id's cutoff. It revokes their lease if that ends
// nothing else of value, so that the host is recorded as lost. Otherwise it deletes them.
func (s *Sweeper) evict(ctx context.Context, id *enroll.Identity) error {
	registry, err := s.registry(ctx, s.state.instancesRev)
	if err != nil {
		return err
	}
	removed := 0
	for _, i := range slices.Concat(registry.Node(id.Name), registry.NodeWorkers(id.Name)) {
		v := s.node.View()
		r, ok := v.KV.Get([]byte(i.Instance.Ref().InstanceKey()))
		if !ok || r.ModRevision() > id.Cutoff {
			continue
		}
		l, leased := v.Leases.Lookup(r.Lease())
		if !leased || l.TTL <= shortTTL && (l.Suspect == 0 || id.Revoked == 0) {
			continue
		}
		inUse, err := s.isRenewedByOthers(ctx, id, l)
		if err != nil {
			return err
		}
		if inUse {
			continue
		}
		if isAbandoned(v, id, l.ID) {
			err = s.propose(ctx, machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: l.ID})
		} else {
			err = s.propose(ctx, machine.Txn, deletionOf(r.ModRevision(), i.Instance.Ref().InstanceKey(), i.Instance.Ref().HealthKey()))
		}
		if err != nil && !errors.Is(err, lease.ErrNotFound) {
			return err
		}
		removed++
	}
	if removed > 0 {
		s.log.Info("removed the instances that a revoked or replaced host left behind", "node", id.Name)
	}
	return nil
}

// isRenewedByOthers reports whether a lease is not the host's, and was renewed after the host had
// lost its access.
func (s *Sweeper) isRenewedByOthers(ctx context.Context, id *enroll.Identity, l lease.Lease) (bool, error) {
	if number, ok := keyspace.LeaseOwner(l.ID); ok && number == id.Number || l.Suspect != 0 {
		return false, nil
	}
	remaining, granted, err := s.node.LeaseRemaining(ctx, l.ID)
	if errors.Is(err, lease.ErrNotFound) {
		return false, nil
	}
	return err == nil && granted-remaining <= renewedWithin, err
}

// markLost records a revoked host as lost if the lease that its record names has survived evict. It
// leaves the lease alone, because a host may name any lease, even an empty one of another host.
func (s *Sweeper) markLost(ctx context.Context, id *enroll.Identity, now time.Time) error {
	v, key := s.node.View(), hostrecord.HostKey(id.Name)
	r, ok := v.KV.Get([]byte(key))
	if !ok || r.ModRevision() > id.Cutoff {
		return nil
	}
	h, err := hostrecord.Decode[hostrecord.Host](r.Value())
	l, leased := v.Leases.Lookup(h.Lease)
	isUp := err == nil && h.State(leased, false) == hostrecord.Up
	if !isUp || l.TTL <= shortTTL && l.Suspect == 0 {
		return nil
	}
	value, err := hostrecord.StampLost(r.Value(), hostrecord.Time(now), time.Time{})
	if err != nil {
		return err
	}
	return s.commit(ctx, []keyChange{{key: key, rev: r.ModRevision(), value: value}})
}

// isAbandoned reports whether a lease was granted to the host, and has no key from after its cutoff.
func isAbandoned(v *machine.View, id *enroll.Identity, leaseID int64) bool {
	if number, ok := keyspace.LeaseOwner(leaseID); !ok || number != id.Number {
		return false
	}
	return !slices.ContainsFunc(v.Leases.Keys(leaseID), func(key []byte) bool {
		r, ok := v.KV.Get(key)
		return ok && r.ModRevision() > id.Cutoff
	})
}

// deletionOf returns a transaction that deletes the keys if the first still has the revision rev.
func deletionOf(rev int64, keys ...string) *pb.TxnRequest {
	txn := &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte(keys[0]), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: rev}}}}
	for _, key := range keys {
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key)}}})
	}
	return txn
}
