package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	registers = "reg/"
	// callTime is the request timeout. It is short because a request may go to a stopped process.
	callTime = time.Second
	// slots is the number of keys that clients contend for at a time. A key is replaced after
	// opsPerKey operations, or after unknownsPerKey operations whose outcome is unknown. This
	// bounds the run time of porcupine, the linearizability checker.
	slots, opsPerKey, unknownsPerKey = 4, 300, 6
	// kept is the number of recent revisions that are not compacted.
	kept = 2000
)

// rates sets the intensity of the load.
type rates struct {
	pace        time.Duration // pause between a client's operations
	ballast     int           // size of the values that grow the log; 0 for none
	ballastPace time.Duration
}

// A load runs clients while faults are injected. It records every response for checking at the end.
type load struct {
	*cluster
	rates
	seed      uint64
	began     time.Time
	ctx       context.Context // canceled when the load stops, before the watchers stop
	stop      context.CancelFunc
	wg        sync.WaitGroup
	watching  sync.WaitGroup // watchers run until they have received all events
	endWatch  context.CancelFunc
	followers []*follower
	leases    *leases
	locks     *locks

	mu struct {
		sync.Mutex
		ops      []op
		slots    [slots]slotState
		last     time.Duration // time of the last acknowledged write
		gaps     []gap
		ballast  int // number of values that writeBallast has written
		compacts int
	}
}

// A slotState tracks one contended key.
type slotState struct{ generation, ops, unknowns int }

// A gap is an interval without an acknowledged write.
type gap struct{ from, to time.Duration }

// shortestGap is the minimum length of a recorded gap.
const shortestGap = 50 * time.Millisecond

func newLoad(c *cluster, seed uint64) *load {
	l := &load{cluster: c, seed: seed, began: time.Now()}
	l.ctx, l.stop = context.WithCancel(c.ctx)
	l.leases, l.locks = newLeases(l), newLocks(l)
	return l
}

// startClients starts the clients and waits until writes are acknowledged.
func (l *load) startClients(r rates) {
	l.t.Helper()
	l.rates = r
	watching, endWatch := context.WithCancel(l.cluster.ctx)
	l.endWatch = endWatch
	l.t.Cleanup(l.end)
	l.follow(watching)
	all := l.endpoints()
	for i, m := range l.members {
		l.client(fmt.Sprintf("etcd-%s", m.Name), etcdStore{l.etcdClient(m.Client)})
		l.client(fmt.Sprintf("etcd-all-%d", i), etcdStore{l.etcdClient(all...)})
		l.client(fmt.Sprintf("sdk-%d", i), sdkStore{l.sdkClient(callTime, all...)})
	}
	l.wg.Go(l.readStale)
	if r.ballast > 0 {
		l.wg.Go(l.writeBallast)
	}
	l.wg.Go(l.compact)
	l.leases.start()
	l.locks.start()
	l.awaitWrites()
}

// end stops the load.
func (l *load) end() {
	l.stop()
	l.wg.Wait()
	l.endWatch()
	l.watching.Wait()
}

func (l *load) now() time.Duration { return time.Since(l.began) }

// random returns a deterministic generator for one goroutine, derived from the seed and a name.
func (l *load) random(of string) *rand.Rand {
	h := l.seed
	for _, b := range []byte(of) {
		h = h*1099511628211 + uint64(b)
	}
	return rand.New(rand.NewPCG(l.seed, h))
}

func (l *load) client(name string, s store) { l.wg.Go(func() { l.work(name, s) }) }

// work runs one client until the load ends.
func (l *load) work(name string, s store) {
	rng := l.random(name)
	pace := time.NewTicker(l.pace)
	defer pace.Stop()
	seen := map[string]int64{} // the last mod revision that this client saw for each key
	for n := 0; ; n++ {
		select {
		case <-l.ctx.Done():
			return
		case <-pace.C:
		}
		o := op{client: name, kind: choose(rng)}
		o.key = l.key(rng.IntN(slots))
		if o.kind.writes() && o.kind != opDelete {
			o.value = fmt.Sprintf("%s.%d", name, n)
		}
		switch o.kind {
		case opPair:
			if o.other = l.key(rng.IntN(slots)); o.other == o.key {
				o.kind, o.other = opPut, ""
			}
		case opCAS:
			o.expect = seen[o.key]
		}
		l.do(s, &o)
		if o.outcome == known {
			if o.found.mod != 0 || o.kind == opGet {
				seen[o.key] = o.found.mod
			} else if o.createdRevision() && o.kind != opDelete {
				seen[o.key] = o.rev
			}
		}
		l.record(o)
	}
}

func choose(rng *rand.Rand) opKind {
	return oneOf(rng, share[opKind]{30, opGet}, share[opKind]{25, opPut}, share[opKind]{10, opPair}, share[opKind]{10, opDelete}, share[opKind]{25, opCAS})
}

// A share is a value with its probability in percent.
type share[T any] struct {
	percent int
	what    T
}

// oneOf picks a random value. The shares must add up to 100.
func oneOf[T any](rng *rand.Rand, shares ...share[T]) T {
	n := rng.IntN(100)
	for _, s := range shares {
		if n -= s.percent; n < 0 {
			return s.what
		}
	}
	panic("chaos: the shares make less than a hundred")
}

// do executes o and stores the response in it.
func (l *load) do(s store, o *op) {
	ctx, cancel := context.WithTimeout(l.ctx, callTime)
	defer cancel()
	var err error
	o.called = l.now()
	switch o.kind {
	case opGet, opStale:
		o.rev, o.found, err = s.get(ctx, o.key, o.kind == opStale)
	case opPut:
		o.rev, err = s.put(ctx, o.key, o.value)
	case opPair:
		o.rev, err = s.pair(ctx, o.key, o.other, o.value)
	case opDelete:
		o.rev, o.changed, err = s.del(ctx, o.key)
	case opCAS:
		o.rev, o.changed, o.found, err = s.cas(ctx, o.key, o.expect, o.value)
	}
	o.returned = l.now()
	switch {
	case err == nil:
	case o.kind.writes() && !s.refused(err):
		o.outcome, o.rev = unknown, 0
	default:
		o.outcome, o.rev = refused, 0
	}
}

func (l *load) key(i int) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return fmt.Sprintf("%s%d/%d", registers, i, l.mu.slots[i].generation)
}

func (l *load) record(o op) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.ops = append(l.mu.ops, o)
	if o.createdRevision() {
		if o.returned-l.mu.last > shortestGap {
			l.mu.gaps = append(l.mu.gaps, gap{l.mu.last, o.returned})
		}
		l.mu.last = max(l.mu.last, o.returned)
	}
	for i := range l.mu.slots {
		s := &l.mu.slots[i]
		key := fmt.Sprintf("%s%d/%d", registers, i, s.generation)
		if o.key != key && o.other != key || o.kind == opStale {
			continue
		}
		s.ops++
		if o.outcome == unknown {
			s.unknowns++
		}
		if s.ops >= opsPerKey || s.unknowns >= unknownsPerKey {
			*s = slotState{generation: s.generation + 1}
		}
	}
}

// readStale issues serializable reads, which members serve even without a quorum.
func (l *load) readStale() {
	var stores []store
	for _, m := range l.members {
		stores = append(stores, etcdStore{l.etcdClient(m.Client)})
	}
	rng := l.random("stale")
	pace := time.NewTicker(l.pace)
	defer pace.Stop()
	for n := 0; ; n++ {
		select {
		case <-l.ctx.Done():
			return
		case <-pace.C:
		}
		m := n % len(stores)
		o := op{client: "stale-" + l.members[m].Name, kind: opStale, key: l.key(rng.IntN(slots))}
		l.do(stores[m], &o)
		l.record(o)
	}
}

// writeBallast grows the raft log, so that lagging followers must catch up from a checkpoint. It
// writes unique values to a few keys.
func (l *load) writeBallast() {
	cl := l.etcdClient(l.endpoints()...)
	pace := time.NewTicker(l.ballastPace)
	defer pace.Stop()
	filling := strings.Repeat("ballast ", l.ballast/8)
	for n := 0; ; n++ {
		select {
		case <-l.ctx.Done():
			return
		case <-pace.C:
		}
		ctx, cancel := context.WithTimeout(l.ctx, callTime)
		_, err := cl.Put(ctx, fmt.Sprintf("ballast/%d", n%64), fmt.Sprintf("%d %s", n, filling))
		cancel()
		if err == nil {
			l.mu.Lock()
			l.mu.ballast++
			l.mu.Unlock()
		}
	}
}

// compact compacts the revisions that every watcher has already received.
func (l *load) compact() {
	cl := l.etcdClient(l.endpoints()...)
	pace := time.NewTicker(2 * time.Second)
	defer pace.Stop()
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-pace.C:
		}
		rev := l.followers[0].at()
		for _, f := range l.followers {
			rev = min(rev, f.at())
		}
		if rev -= kept; rev < 2 {
			continue
		}
		ctx, cancel := context.WithTimeout(l.ctx, callTime)
		_, err := cl.Compact(ctx, rev)
		cancel()
		if err == nil {
			l.mu.Lock()
			l.mu.compacts++
			l.mu.Unlock()
		}
	}
}

// awaitWrites waits until a few new writes are acknowledged, and returns the time taken.
func (l *load) awaitWrites() time.Duration {
	l.t.Helper()
	const enough = 6
	from := l.now()
	l.mu.Lock()
	next := len(l.mu.ops)
	l.mu.Unlock()
	n := 0
	return l.await("writes are acknowledged", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for ; next < len(l.mu.ops); next++ {
			if o := l.mu.ops[next]; o.createdRevision() && o.called >= from {
				n++
			}
		}
		if n < enough {
			return fmt.Errorf("%d so far", n)
		}
		return nil
	})
}

// outage returns the longest interval without an acknowledged write after the given time.
func (l *load) outage(from time.Duration) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	longest := l.now() - max(from, l.mu.last)
	for _, g := range slices.Backward(l.mu.gaps) {
		if g.to < from {
			break
		}
		longest = max(longest, g.to-max(from, g.from))
	}
	return longest
}

// verify stops the load, waits for the cluster to settle, and checks all recorded responses.
func (l *load) verify() *verdict {
	l.t.Helper()
	l.awaitWrites()
	l.awaitReady(l.members...)
	v := newVerdict()
	l.stop()
	l.wg.Wait()
	l.leases.awaitEnd(v)
	last := l.finalPut()
	for _, f := range l.followers {
		l.await(fmt.Sprintf("the watcher %s reaches revision %d", f.name, last), func() error {
			if at := f.at(); at < last {
				return fmt.Errorf("it is at %d", at)
			}
			return nil
		})
	}
	l.endWatch()
	l.watching.Wait()
	h := checkFollowers(v, l.followers)
	checkOps(v, h, l.mu.ops)
	checkRegisters(v, l.mu.ops)
	l.leases.check(v, h)
	l.locks.check(v, h)
	l.checkReplicas(v, h, last)
	return v
}

// judge fails the test if v contains a failure.
func (l *load) judge(v *verdict) {
	l.t.Helper()
	for _, wrong := range v.wrong {
		l.t.Error(wrong)
	}
	for _, kind := range sortedKeys(v.counts) {
		l.t.Errorf("%s: %d of %d are wrong", kind, v.counts[kind], v.checks[kind])
	}
}

// finalPut performs the last write of the run and returns its revision.
func (l *load) finalPut() (rev int64) {
	l.await("the last put", func() error {
		ctx, cancel := context.WithTimeout(l.cluster.ctx, callTime)
		defer cancel()
		r, err := l.admin.Put(ctx, "end", "")
		if err == nil {
			rev = r.Header.Revision
		}
		return err
	})
	return rev
}

// checkReplicas checks the final state of each member.
func (l *load) checkReplicas(v *verdict, h *history, last int64) {
	ctx := l.cluster.ctx
	hashes := map[uint32][]string{}
	for _, m := range l.members {
		var hash *clientv3.HashKVResponse
		one := l.etcdClient(m.Client)
		l.await(m.Name+" answers about its hash", func() (err error) {
			hash, err = one.HashKV(ctx, m.Client, last)
			return err
		})
		hashes[hash.Hash] = append(hashes[hash.Hash], fmt.Sprintf("%s (compacted at %d)", m.Name, hash.CompactRevision))
		st, err := l.status(m)
		v.checked("members without errors", err == nil && len(st.Errors) == 0, "%s: %v, %v", m.Name, st, err)
		_, err = m.get(ctx, "/health")
		v.checked("members healthy", err == nil, "%v", err)

		r, err := one.Get(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithSerializable(), clientv3.WithRev(last))
		v.checked("members' final state is readable", err == nil, "%s: %v", m.Name, err)
		if err != nil {
			continue
		}
		for _, kv := range r.Kvs {
			got := version{reading{digest(kv.Value), kv.ModRevision}, kv.ModRevision, kv.CreateRevision, kv.Version}
			want := h.at(string(kv.Key), last)
			v.checked("members have the expected final values", got == want, "%s at %s is %+v, want %+v", kv.Key, m.Name, got, want)
		}
		live := 0
		for key := range h.keys {
			if h.at(key, last).version > 0 {
				live++
			}
		}
		v.checked("members have all keys", len(r.Kvs) == live, "%s has %d keys, want %d", m.Name, len(r.Kvs), live)
	}
	v.checked("members' hashes equal", len(hashes) == 1, "%v", hashes)
}
