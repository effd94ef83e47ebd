package simtest

import (
	"bytes"
	"fmt"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
)

// A client runs one operation at a time against randomly chosen members.
type client struct {
	w        *World
	id       int
	at       int // index in World.members of the member that the client is using
	ops      int
	lastOp   string // current operation, for failure reports
	lastKey  string // key of the current operation, if any
	done     bool   // an operation succeeded after the faults ended
	stopping bool   // stop after the next successful operation

	minRev int64 // highest revision that any client knew when the operation began

	lease    int64
	leaseTTL time.Duration

	appender appender
}

const (
	opTimeout = 4 * time.Second
	keysAlive = 6 // number of keys in use at any one time
	// Limits the operations per key, so that each key's history is short enough to check.
	opsPerKey = 60

	// One in impatientEvery clients abandons its requests after shortTimeout, long before the member would.
	impatientEvery = 5
	shortTimeout   = 500 * time.Millisecond
)

func newClient(w *World, id int) *client {
	c := &client{w: w, id: id, at: w.randomHost().slot}
	w.after(w.between(0, 500*time.Millisecond), c.next)
	return c
}

// finish makes the client stop after one more successful operation. Half of the clients also renew
// their lease once after its TTL has passed. If the cluster has kept the expired lease (see
// suspects.go), that renewal returns the lease to normal.
func (c *client) finish() {
	c.stopping = true
	if c.id%2 == 0 {
		c.w.after(c.leaseTTL+4*time.Second, c.renewLate)
	}
}

func (c *client) renewLate() {
	m, lid := c.w.randomHost(), c.lease
	if lid == 0 || !m.up() {
		return
	}
	called, id := c.w.now, m.newID()
	c.w.leases.of(lid).lastTry = called
	m.waiting[id] = func(o outcome) {
		if o.err == nil {
			c.w.leases.promised(c.w, lid, c.leaseTTL, called)
		}
	}
	m.step(func(s *node.Stepper) { s.Renew(id, lid) })
}

func (c *client) next() {
	w := c.w
	if w.failure != nil || c.done {
		return
	}
	if w.chance(0.05) {
		c.at = w.randomHost().slot
	}
	m := w.members[c.at]
	if !m.up() {
		c.at = w.randomHost().slot
		w.after(w.between(50*time.Millisecond, 300*time.Millisecond), c.next)
		return
	}
	w.stats.Ops++
	generation := int(w.stats.Ops) / (keysAlive * opsPerKey)
	key := numbered("k", generation, w.rng.IntN(keysAlive))
	c.ops++
	value := numbered("c", c.id, c.ops)
	switch x := w.rng.IntN(100); {
	case c.stopping:
		c.write(m, key, opRecord{kind: opPut, value: value})
	case w.opts.leasesOnly && x < 80:
		c.leaseOp(m, value)
	case w.opts.users && x < 25:
		c.authOp(m, value)
	case w.opts.users && x >= 30 && x < 45:
		c.enrollmentOp(m, value)
	case w.opts.sequences && (x >= 35 && x < 85 || c.appender.lost != nil):
		c.sequenceOp(m, value)
	case w.opts.quotas && x >= 10 && x < 50:
		c.quotaOp(m, value)
	case x < 30:
		c.read(m, key)
	case x < 35:
		c.readAll(m, generation)
	case x < 60:
		c.write(m, key, opRecord{kind: opPut, value: value})
	case x < 65:
		c.txn(m, value)
	case x < 66:
		c.call(m, "delete all", "", func(id uint64) {
			m.propose(id, machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte("t"), RangeEnd: []byte("u"), PrevKv: true})
		}, func(outcome, bool) {})
	case x < 72:
		c.write(m, key, opRecord{kind: opDelete})
	case x < 87:
		c.write(m, key, opRecord{kind: opCAS, expect: c.guess(m, key), value: value})
	case x < 96:
		c.leaseOp(m, value)
	default:
		c.compact(m)
	}
}

// numbered returns a string of the form "<prefix><a>-<b>". It avoids fmt for speed, because every
// operation calls it.
func numbered(prefix string, a, b int) string {
	var buf [48]byte
	return string(strconv.AppendInt(append(strconv.AppendInt(append(buf[:0], prefix...), int64(a), 10), '-'), int64(b), 10))
}

// guess returns the value that a compare-and-swap should expect. It is the key's current value on
// the given member, which may be stale.
func (c *client) guess(m *member, key string) string {
	if r, ok := m.n.View().KV.Get([]byte(key)); ok {
		return string(r.Value())
	}
	return ""
}

// call runs one operation. The start callback submits it to the member under the given ID. The
// finish callback receives the outcome and whether it arrived before the timeout.
func (c *client) call(m *member, what, key string, start func(id uint64), finish func(outcome, bool)) {
	w := c.w
	c.lastOp, c.lastKey = what, key
	over := false
	c.minRev = max(w.acked, w.shown)
	if rev := m.n.View().KV.Rev(); m.n.Step.CaughtUp() && rev < m.startRev {
		w.fail("%s would serve local reads at revision %d, but %d had been acknowledged before it started", m.name, rev, m.startRev)
	}
	end := func(o outcome, known bool) {
		if over {
			return
		}
		over = true
		if !known {
			w.stats.Unknown++
		}
		if o.err == node.ErrTooManyRequests { //nolint:errorlint // bare
			w.fail("%s on %s failed with ErrTooManyRequests, but the member is not overloaded", what, m.name)
		}
		finish(o, known)
		if known && o.err == nil {
			c.done = c.stopping
			w.acked = max(w.acked, o.res.Rev)
		}
		think := w.between(0, w.shape.think)
		if o.err != nil || !known {
			think += 100 * time.Millisecond
			c.at = w.randomHost().slot
		}
		w.after(think, c.next)
	}
	life := m.incarnation
	m.do(life, func() {
		id := m.newID()
		m.waiting[id] = func(o outcome) { w.after(w.between(0, time.Millisecond), func() { end(o, true) }) }
		start(id)
		if c.id%impatientEvery == impatientEvery-1 && !w.calm {
			w.after(shortTimeout, func() {
				if m.incarnation == life && m.waiting[id] != nil {
					m.abandon(id)
					end(outcome{}, false)
				}
			})
		}
	})
	w.queue.addTimeout(w.now+opTimeout, func() { end(outcome{}, false) })
}

// propose submits one command to the member.
func (m *member) propose(id uint64, kind machine.Kind, req proto.Message) {
	m.proposeEncoded(id, kind, m.w.oracle.submit(commandID{m.id, id}, req))
}

// proposeEncoded is like propose for an encoded request. Like Node.Propose, it rejects commands
// that need a higher feature level than the cluster has.
func (m *member) proposeEncoded(id uint64, kind machine.Kind, body []byte) {
	if m.n.View().Level < kind.Since() {
		m.complete(id, outcome{err: machine.ErrMixedReleases})
		return
	}
	m.submitCommand(m.commandOf(id, kind, body))
}

// read starts a linearizable read, as Node.ReadBarrier does.
func (m *member) read(id uint64) {
	if m.solo {
		m.complete(id, outcome{})
		return
	}
	m.step(func(s *node.Stepper) { s.Read(id, m.clock()+opTimeout) })
}

func (c *client) read(m *member, key string) {
	h := c.w.begin(key, opRecord{kind: opGet})
	c.call(m, "get", key, m.read, func(o outcome, known bool) {
		if !known || o.err != nil {
			c.w.drop(h) // a failed read is irrelevant to linearizability
			return
		}
		c.w.oracle.read(c.w, m, o.view, c.minRev, []string{key})
		value := ""
		if r, ok := o.view.KV.Get([]byte(key)); ok {
			value = string(r.Value())
		}
		c.w.finish(h, value, true)
	})
}

// readAll reads keys of several clients at one revision.
func (c *client) readAll(m *member, generation int) {
	c.call(m, "range", "", m.read, func(o outcome, known bool) {
		if !known || o.err != nil {
			return
		}
		keys := make([]string, 0, 2*keysAlive)
		for i := range keysAlive {
			keys = append(keys, numbered("k", generation, i), txnKeys[i])
		}
		c.w.oracle.read(c.w, m, o.view, c.minRev, keys)
	})
}

// txnKeys are the keys that only transactions write.
var txnKeys = [keysAlive]string{"t0", "t1", "t2", "t3", "t4", "t5"}

// txn changes several keys in one revision. The oracle checks the result.
func (c *client) txn(m *member, value string) {
	w := c.w
	key := func() []byte { return []byte(txnKeys[w.rng.IntN(keysAlive)]) }
	put := func(k []byte, v string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: k, Value: []byte(v), PrevKv: true}}}
	}
	del := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("t0"), RangeEnd: []byte("t2"), PrevKv: true}}}
	all := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("t"), RangeEnd: []byte("u")}}}
	// This read uses an old revision, which may have been compacted. All members must agree on
	// whether the read fails for that reason.
	past := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{
		Key: []byte("t"), RangeEnd: []byte("u"), Revision: max(0, w.acked-w.rng.Int64N(60)),
	}}}
	nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: key(), Target: pb.Compare_CREATE, Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_CreateRevision{}}},
		Success: []*pb.RequestOp{put([]byte("t3"), value+"n"), all},
		Failure: []*pb.RequestOp{del},
	}}}
	req := &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: key(), Target: pb.Compare_VERSION, Result: pb.Compare_LESS, TargetUnion: &pb.Compare_Version{Version: 3}}},
		Success: []*pb.RequestOp{put([]byte("t4"), value), nested, put([]byte("t5"), value), past},
		Failure: []*pb.RequestOp{all, del, put([]byte("t2"), value), all},
	}
	c.call(m, "txn", "", func(id uint64) { m.propose(id, machine.Txn, req) }, func(outcome, bool) {})
}

func (c *client) write(m *member, key string, op opRecord) {
	h := c.w.begin(key, op)
	var kind machine.Kind
	var req proto.Message
	switch op.kind {
	case opPut:
		kind, req = machine.Put, &pb.PutRequest{Key: []byte(key), Value: []byte(op.value)}
	case opDelete:
		kind, req = machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte(key)}
	default:
		cmp := &pb.Compare{Key: []byte(key), Target: pb.Compare_VALUE, Result: pb.Compare_EQUAL, TargetUnion: &pb.Compare_Value{Value: []byte(op.expect)}}
		if op.expect == "" {
			cmp = &pb.Compare{Key: []byte(key), Target: pb.Compare_VERSION, Result: pb.Compare_EQUAL, TargetUnion: &pb.Compare_Version{}}
		}
		kind, req = machine.Txn, &pb.TxnRequest{
			Compare: []*pb.Compare{cmp},
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte(op.value)}}}},
			Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key)}}}},
		}
	}
	c.call(m, op.kind.String(), key, func(id uint64) { m.propose(id, kind, req) }, func(o outcome, known bool) {
		if !known || o.err != nil {
			if neverHappened(o.err) {
				c.w.drop(h)
				return
			}
			c.w.finish(h, "", false)
			return
		}
		result := ""
		if op.kind == opCAS {
			var resp pb.TxnResponse
			if err := proto.Unmarshal(o.res.Body, &resp); err != nil {
				c.w.fail("txn reply: %v", err)
			}
			result = "lost"
			if resp.GetSucceeded() {
				result = "won"
			} else if len(resp.GetResponses()) == 0 {
				c.w.fail("a txn was acknowledged without a response")
			} else if kvs := resp.GetResponses()[0].GetResponseRange().GetKvs(); len(kvs) > 0 {
				result = "lost to " + string(kvs[0].GetValue())
			}
		}
		c.w.finish(h, result, true)
	})
}

// neverHappened reports whether err guarantees that the command had no effect.
func neverHappened(err error) bool {
	return err == node.ErrNoLeader || err == node.ErrTooManyRequests || err == machine.ErrMixedReleases //nolint:errorlint // the stepper returns these bare
}

func (c *client) leaseOp(m *member, value string) {
	w := c.w
	called := w.now
	switch {
	case c.lease == 0:
		lid := int64(c.id+1)<<32 | int64(c.ops)
		ttl := 2 + w.rng.Int64N(w.shape.leaseTTL-1)
		w.leases.of(lid).ttl = time.Duration(ttl) * time.Second
		w.leases.of(lid).lastTry = w.now
		c.call(m, "grant", "", func(id uint64) {
			m.propose(id, machine.LeaseGrant, &pb.LeaseGrantRequest{ID: lid, TTL: ttl})
		}, func(o outcome, known bool) {
			if known && o.err == nil {
				c.lease, c.leaseTTL = lid, time.Duration(ttl)*time.Second
				w.leases.promised(w, lid, c.leaseTTL, called)
			}
		})
	case w.chance(0.6):
		lid, ttl := c.lease, c.leaseTTL
		w.leases.of(lid).lastTry = w.now
		c.call(m, "renew", "", func(id uint64) {
			m.step(func(s *node.Stepper) { s.Renew(id, lid) })
		}, func(o outcome, known bool) {
			switch {
			case known && o.err == nil:
				w.leases.promised(w, lid, ttl, called)
			case known && o.err == node.ErrLeaseNotFound: //nolint:errorlint // bare
				c.lease = 0
			}
		})
	case w.chance(0.7):
		lid := c.lease
		switch {
		case lid%3 == 0 && c.ops%3 == 0:
			c.toggleLock(m, lid, value)
			return
		case c.ops%2 == 0:
			c.register(m, lid, value)
			return
		}
		c.call(m, "put with lease", "", func(id uint64) {
			m.propose(id, machine.Put, &pb.PutRequest{Key: c.leaseKey(lid), Value: []byte(value), Lease: lid})
		}, func(outcome, bool) {})
	case w.chance(0.3):
		lid := c.lease
		c.call(m, "detach key from lease", "", func(id uint64) {
			m.propose(id, machine.Put, &pb.PutRequest{Key: c.leaseKey(lid), Value: []byte(value)})
		}, func(outcome, bool) {})
	case w.chance(0.3):
		lid := c.lease
		c.lease = 0
		w.leases.of(lid).revoked = true
		c.call(m, "revoke", "", func(id uint64) {
			m.propose(id, machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: lid})
		}, func(outcome, bool) {})
	default:
		c.lease = 0 // stop renewing the lease, so that it expires
		w.after(time.Millisecond, c.next)
	}
}

// register imitates a registrar: it writes an instance key and a health key, unless the instance
// key has changed since it was read. If the client's previous lease was lost, the keys are attached
// to its new lease.
func (c *client) register(m *member, lid int64, value string) {
	key := fmt.Appendf(nil, "lease/of-%d", c.id)
	health := append(bytes.Clone(key), "/health"...)
	var seen int64
	if r, ok := m.n.View().KV.Get(key); ok {
		seen = r.Decode().ModRevision
	}
	c.call(m, "register", "", func(id uint64) {
		m.propose(id, machine.Txn, &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: seen}}},
			Success: []*pb.RequestOp{putOp(key, value, lid), putOp(health, value, lid)},
			Failure: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: key}), rangeOp(&pb.RangeRequest{Key: health})},
		})
	}, func(outcome, bool) {})
}

// toggleLock imitates a lock client: it joins the wait queue with a key attached to the lease, and
// reads the first waiter. If the client is already queued, it leaves the queue instead.
func (c *client) toggleLock(m *member, lid int64, value string) {
	key := fmt.Appendf(nil, "lock/%x", lid)
	first := rangeOp(&pb.RangeRequest{Key: []byte("lock/"), RangeEnd: []byte("lock0"), Limit: 1, SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND})
	c.call(m, "toggle lock", "", func(id uint64) {
		m.propose(id, machine.Txn, &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: key, Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{}}},
			Success: []*pb.RequestOp{putOp(key, value, lid), first},
			Failure: []*pb.RequestOp{first, {Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key, PrevKv: true}}}},
		})
	}, func(outcome, bool) {})
}

func putOp(key []byte, value string, lid int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: []byte(value), Lease: lid}}}
}

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

// leaseKey returns one of several keys to attach to the lease.
func (c *client) leaseKey(lid int64) []byte {
	kind := "lease"
	if lid%3 == 0 && c.ops%3 == 0 {
		kind = "lock"
	}
	return fmt.Appendf(nil, "%s/%d/%d", kind, lid, c.ops%3)
}

func (c *client) compact(m *member) {
	rev := m.n.View().KV.Rev() - c.w.rng.Int64N(40)
	if rev < 1 {
		c.w.after(time.Millisecond, c.next)
		return
	}
	c.call(m, "compact", "", func(id uint64) {
		m.propose(id, machine.Compact, &pb.CompactionRequest{Revision: rev})
	}, func(outcome, bool) {})
}
