package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const leaseKeys = "lease/"

// leases is a workload that grants leases, renews them for a while and then abandons them. Each
// lease has two keys. Both keys must exist until the lease expires, and must be deleted together
// soon afterwards.
type leases struct {
	load *load
	mu   struct {
		sync.Mutex
		all      []*leaseRecord
		byKey    map[string]*leaseRecord
		renewals int
	}
}

type leaseRecord struct {
	keys     [2]string
	attached bool
	revoked  bool
	deadline time.Duration // earliest allowed expiry
	gone     time.Duration // when a watcher first saw a key deleted, or 0
}

func newLeases(l *load) *leases {
	s := &leases{load: l}
	s.mu.byKey = map[string]*leaseRecord{}
	return s
}

// start starts clients that renew their leases indefinitely or for a limited time.
func (s *leases) start() {
	for i, ttl := range []int64{5, 3, 2, 2} {
		s.load.wg.Go(func() { s.keep(fmt.Sprintf("keeper-%d", i), ttl) })
	}
}

// keep grants leases in a loop. It renews a lease with a long TTL for as long as possible, and a
// lease with a short TTL only a few times.
func (s *leases) keep(name string, ttl int64) {
	cl, rng := s.load.etcdClient(s.load.endpoints()...), s.load.random(name)
	for n := 0; s.load.ctx.Err() == nil; n++ {
		renewals := 1 << 30
		if ttl == 2 {
			renewals = rng.IntN(4)
		}
		s.runLease(cl, rng, fmt.Sprintf("%s%s/%d", leaseKeys, name, n), ttl, renewals)
		if ttl == 2 {
			s.rest(time.Duration(rng.IntN(1000)) * time.Millisecond)
		}
	}
}

func (s *leases) rest(d time.Duration) {
	select {
	case <-time.After(d):
	case <-s.load.ctx.Done():
	}
}

// runLease grants one lease and renews it until it is abandoned or lost.
func (s *leases) runLease(cl *clientv3.Client, rng *rand.Rand, key string, ttl int64, renewals int) {
	r := &leaseRecord{keys: [2]string{key + "/a", key + "/b"}}
	live := time.Duration(ttl) * time.Second
	sent := s.load.now()
	ctx, cancel := context.WithTimeout(s.load.ctx, callTime)
	defer cancel()
	g, err := cl.Grant(ctx, ttl)
	if err != nil {
		return // if the lease was granted despite the error, it has no keys to check
	}
	s.add(r, sent+live)
	if _, err := cl.Txn(ctx).Then(clientv3.OpPut(r.keys[0], key, clientv3.WithLease(g.ID)), clientv3.OpPut(r.keys[1], key, clientv3.WithLease(g.ID))).Commit(); err != nil {
		return // if the write was applied despite the error, its keys expire with the lease
	}
	s.mu.Lock()
	r.attached = true
	s.mu.Unlock()
	for range renewals {
		// Renew after a third of the TTL, or sooner after a failure.
		s.rest(live/3 - time.Duration(rng.IntN(100))*time.Millisecond)
		for {
			if s.load.ctx.Err() != nil {
				return
			}
			sent := s.load.now()
			ctx, cancel := context.WithTimeout(s.load.ctx, callTime/2)
			answer, err := cl.KeepAliveOnce(ctx, g.ID)
			cancel()
			if errors.Is(err, rpctypes.ErrLeaseNotFound) {
				s.lost(r, sent)
				return
			}
			if err == nil {
				s.renewed(r, sent+time.Duration(answer.TTL)*time.Second)
				break
			}
		}
	}
	if rng.IntN(4) == 0 {
		s.mu.Lock()
		r.revoked = true // from now on the lease may disappear at any time
		s.mu.Unlock()
		ctx, cancel := context.WithTimeout(s.load.ctx, callTime)
		_, _ = cl.Revoke(ctx, g.ID) // on failure the lease expires
		cancel()
	}
}

func (s *leases) add(r *leaseRecord, deadline time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.deadline = deadline
	s.mu.all = append(s.mu.all, r)
	for _, key := range r.keys {
		s.mu.byKey[key] = r
	}
}

func (s *leases) renewed(r *leaseRecord, deadline time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.renewals++
	r.deadline = max(r.deadline, deadline)
}

// lost is called when a response says that a lease was not found. It fails the test unless the
// lease was revoked or was already allowed to expire.
func (s *leases) lost(r *leaseRecord, asked time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now := s.load.now(); now < r.deadline && !r.revoked {
		s.load.fail("the lease of %v was not found at %v (requested at %v), before its deadline %v", r.keys, now, asked, r.deadline)
	}
}

// gone records that a watcher saw the deletion of key.
func (s *leases) gone(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.mu.byKey[key]; r != nil && r.gone == 0 {
		r.gone = s.load.now()
		if r.gone < r.deadline && !r.revoked {
			s.load.fail("the lease of %v had expired by %v, before its deadline %v", r.keys, r.gone, r.deadline)
		}
	}
}

// awaitEnd waits until all abandoned leases have expired. Without faults this happens soon after
// the TTL, but an election restarts the TTL.
func (s *leases) awaitEnd(v *verdict) {
	left := func() (n int, latest time.Duration) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, r := range s.mu.all {
			if r.attached && r.gone == 0 {
				n++
				latest = max(latest, r.deadline)
			}
		}
		return n, latest
	}
	_, latest := left()
	limit := max(latest, s.load.now()) + waitTimeout()/2
	var n int
	for n, _ = left(); n > 0 && s.load.now() < limit; n, _ = left() {
		s.load.pause(50 * time.Millisecond)
	}
	v.checked("abandoned leases expire", n == 0, "%d leases still exist %v after their deadline", n, waitTimeout()/2)
}

// check verifies when and how the leases' keys were deleted.
func (s *leases) check(v *verdict, h *history) {
	for _, r := range s.mu.all {
		var ends [2]int64
		there := false
		for i, key := range r.keys {
			for _, k := range h.keys[key] {
				there = true
				if k.version == 0 {
					ends[i] = k.rev
				}
			}
		}
		if !there {
			v.checked("acknowledged leased keys are stored", !r.attached, "%v were acknowledged", r.keys)
			continue
		}
		v.checked("keys of a lease are deleted together", ends[0] == ends[1] && ends[0] != 0, "%v went at %v", r.keys, ends)
	}
}

func (s *leases) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var late []time.Duration
	for _, r := range s.mu.all {
		if r.gone != 0 && !r.revoked {
			late = append(late, r.gone-r.deadline)
		}
	}
	text := fmt.Sprintf("%d leases, renewed %d times", len(s.mu.all), s.mu.renewals)
	if len(late) > 0 {
		text += fmt.Sprintf(", gone after their time: median %v, longest %v", ms(median(late)), ms(slices.Max(late)))
	}
	return text
}

func median(d []time.Duration) time.Duration { return slices.Sorted(slices.Values(d))[len(d)/2] }

func ms(d time.Duration) time.Duration { return d.Round(time.Millisecond) }
