package machine

import (
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/keyspace"
)

// Result is the outcome of a command.
type Result struct {
	ID  uint64
	Rev int64 // store revision after the command, for the response header
	// Body is the encoded etcd response without its header (field 1). It is nil if no reply was
	// requested or the command was rejected.
	Body []byte
	Err  error
}

// Apply executes one command from the log entry with the given index and term. The outcome depends
// only on the state and the arguments. The want argument controls only whether a reply is built.
// Apply rejects invalid input and never panics on it. If IsFatal reports true for the error, the
// member must stop.
func (m *Machine) Apply(index, term uint64, cmd []byte, want bool) Result {
	c, err := ParseCommand(cmd)
	if err != nil {
		return Result{Rev: m.kv.Rev(), Err: err}
	}
	m.inEntry = true
	m.maxTime = max(m.maxTime, c.Time)
	used := m.used()
	body, err := m.execute(&c, index, term, want)
	if err != nil {
		if !IsFatal(err) {
			m.hash.fold(effectRejected, uint64(c.Kind), errorCode(err))
		} else if !errors.Is(err, ErrDiverged) {
			err = fmt.Errorf("%v: %w", c.Kind, err)
		}
		body = nil
	}
	m.settleQuota(used)
	m.updateSuspectAlarm(c.Member)
	if err == nil && c.Kind == Txn && m.txnRun.truncated {
		body, err = nil, ErrResponseTooLarge
	}
	return Result{ID: c.ID, Rev: m.kv.Rev(), Body: body, Err: err}
}

func (m *Machine) execute(c *Encoded, index, term uint64, want bool) ([]byte, error) {
	if c.Kind.Since() > m.maxLevel {
		return nil, fmt.Errorf("%w: kind %d", ErrUnknownCommand, uint8(c.Kind))
	}
	body := c.body()
	if m.alarms.has(pb.AlarmType_CORRUPT) {
		switch c.Kind {
		case Put, DeleteRange, Txn, Compact, LeaseGrant, LeaseRevoke, Append:
			return nil, ErrCorrupt
		}
	}
	if err := m.authorize(c); err != nil {
		return nil, err
	}
	switch c.Kind {
	case Put:
		return m.applyPut(body, c.Member, want)
	case DeleteRange:
		return m.applyDelete(body, want)
	case Txn:
		return m.applyTxn(c, want)
	case Append:
		return m.applyAppend(c, want)
	case Compact:
		return m.applyCompact(body, want)
	case LeaseGrant:
		return m.applyGrant(c, want)
	case LeaseRevoke:
		return m.applyRevoke(c, want)
	case LeaseExpire:
		return m.applyExpire(body, term, want)
	case LeaseSuspect:
		return m.applySuspect(body, term, want)
	case LeaseCheckpoint:
		return m.applyCheckpoint(body, want)
	case ClusterVersion:
		return m.applyClusterVersion(body, want)
	case MemberAttributes:
		return m.applyMemberAttributes(body, want)
	case HashCheck:
		return m.applyHashCheck(body, want)
	case Alarm:
		return m.applyAlarm(body, want)
	case SetSettings:
		return m.applySettings(body, want)
	case HashVerdict:
		return m.applyVerdict(body, want)
	case Noop:
		return emptyReply(want), nil
	case RaiseLevel:
		return m.applyRaiseLevel(body, want)
	case BeginHistory:
		return m.applyBeginHistory(body, c.Time, want)
	case SetQuota:
		return m.applySetQuota(body, want)
	case RemoveQuota:
		return m.applyRemoveQuota(body, want)
	case AuthChange:
		return m.applyAuth(body, c.Time, want)
	case Enrollment:
		return m.applyEnrollment(c, want)
	case Authenticate:
		return m.applyAuthenticate(c, index, want)
	}
	return nil, fmt.Errorf("%w: kind %d", ErrUnknownCommand, uint8(c.Kind))
}

// emptyReply returns the body of a response that has only a header.
func emptyReply(want bool) []byte {
	if !want {
		return nil
	}
	return make([]byte, 0) // an empty slice needs no allocation
}

func (m *Machine) applyPut(body []byte, member uint64, want bool) ([]byte, error) {
	var p putRequest
	if err := p.parse(body); err != nil {
		return nil, err
	}
	if err := p.check(); err != nil {
		return nil, err
	}
	if len(m.quotas.list) > 0 {
		if err := m.checkPutQuota(&p); err != nil {
			return nil, err
		}
	}
	if err := m.admitPut(&p, member); err != nil {
		return nil, err
	}
	w := m.begin()
	if p.lease != 0 || p.ignoreValue || p.ignoreLease {
		if err := checkPutState(w.Tx, m.leases, &p); err != nil {
			w.commit() // the transaction is empty, so this only closes it
			return nil, err
		}
	}
	prev := w.put(&p)
	w.commit()
	if want && p.prevKV && prev != nil {
		return pbwire.AppendBytes(make([]byte, 0, len(prev)+8), 2, prev), nil
	}
	return emptyReply(want), nil
}

func (m *Machine) applyDelete(body []byte, want bool) ([]byte, error) {
	var d deleteRequest
	if err := d.parse(body); err != nil {
		return nil, err
	}
	if len(d.key) == 0 {
		return nil, ErrEmptyKey
	}
	d.prevKV = d.prevKV && want
	w := m.begin()
	reply := d.execute(emptyReply(want), w, false)
	w.commit()
	if !want {
		return nil, nil
	}
	return reply, nil
}

func (m *Machine) applyTxn(c *Encoded, want bool) ([]byte, error) {
	r := &m.txn
	r.reset()
	if err := r.parse(c.body(), 0); err != nil {
		return nil, err
	}
	if err := r.check(int(m.settings.MaxTxnOps)); err != nil {
		return nil, err
	}
	return m.runTxn(r, c, want)
}

// runTxn executes a valid and authorized txn, if the quotas and the state allow it.
func (m *Machine) runTxn(r *txnRequest, c *Encoded, want bool) ([]byte, error) {
	if len(m.quotas.list) > 0 {
		if err := m.checkTxnQuota(r); err != nil {
			return nil, err
		}
	}
	if err := m.admitTxn(r, c); err != nil {
		return nil, err
	}
	w := m.begin()
	t := &m.txnRun
	*t = txnRun{state: w.Tx, leases: m.leases, rev: m.kv.Rev(), compactRev: m.kv.CompactRev(), bytes: m.kv.Bytes(), path: t.path[:0]}
	if simbug.On(simbug.TxnRangeLocal) {
		t.compactRev = m.kv.SweptRev()
	}
	t.choosePath(r)
	if err := t.check(r); err != nil {
		w.commit() // the transaction is empty, so this only closes it
		return nil, err
	}
	t.next = 0
	var reply []byte
	if want {
		reply = make([]byte, 0, 128)
	}
	reply, err := t.execute(reply, r, w, want)
	if err != nil {
		// t.check has ruled out all errors. Panic rather than commit half a txn.
		panic(fmt.Sprintf("machine: txn failed after passing validation: %v", err))
	}
	w.commit()
	return reply, nil
}

func (m *Machine) applyCompact(body []byte, want bool) ([]byte, error) {
	var rev int64
	if err := parseInts(body, &rev); err != nil {
		return nil, err
	}
	err := m.kv.Compact(rev)
	if simbug.On(simbug.CompactTwice) {
		err = nil
	}
	if err != nil {
		return nil, err
	}
	m.compacting = rev
	m.hash.fold(effectCompact, uint64(rev), 0)
	return emptyReply(want), nil
}

func (m *Machine) applyGrant(c *Encoded, want bool) ([]byte, error) {
	var ttl, id int64
	if err := parseInts(c.body(), &ttl, &id); err != nil {
		return nil, err
	}
	if err := m.admitGrant(id, c.Member); err != nil {
		return nil, err
	}
	ttl = max(ttl, m.settings.MinLeaseTTL)
	if err := m.leases.Grant(id, ttl); err != nil {
		return nil, err
	}
	m.hash.fold(effectGrant, uint64(id), uint64(ttl))
	m.content.add(leaseDigest(lease.Lease{ID: id, TTL: ttl}))
	m.leaseEffects = append(m.leaseEffects, LeaseEffect{ID: id, Granted: true, TTL: ttl})
	m.followHostLease(c, id)
	if !want {
		return nil, nil
	}
	return pbwire.AppendInt(pbwire.AppendInt(make([]byte, 0, 24), 2, id), 3, ttl), nil
}

func (m *Machine) applyRevoke(c *Encoded, want bool) ([]byte, error) {
	var id int64
	if err := parseInts(c.body(), &id); err != nil {
		return nil, err
	}
	w := m.begin()
	err := w.revoke(id)
	w.commit()
	if err != nil {
		return nil, err
	}
	m.followHostLease(c, id)
	return emptyReply(want), nil
}

// applyExpire revokes expired leases in a single revision, skipping those that no longer exist. The
// command records the term in which the leader decided on the expiry. If the log entry has a
// different term, the command is rejected, because a later leader may have renewed the leases.
func (m *Machine) applyExpire(body []byte, term uint64, want bool) ([]byte, error) {
	leaderTerm, ids, err := parseLeaseExpire(body)
	if err != nil {
		return nil, err
	}
	if leaderTerm != term {
		return nil, fmt.Errorf("%w: proposed in term %d, applied in term %d", ErrStaleTerm, leaderTerm, term)
	}
	w := m.begin()
	for _, id := range ids {
		if err := w.revoke(id); err != nil {
			m.log.Debug("expired lease was already revoked", "lease", keyspace.FormatLease(id))
		}
	}
	w.commit()
	return emptyReply(want), nil
}

func (m *Machine) applyCheckpoint(body []byte, want bool) ([]byte, error) {
	var r pb.LeaseCheckpointRequest
	if err := proto.Unmarshal(body, &r); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	for _, c := range r.Checkpoints {
		remaining := max(c.GetRemaining_TTL(), 0)
		l, ok := m.leases.Lookup(c.GetID())
		if !ok || m.leases.Checkpoint(c.GetID(), remaining) != nil {
			continue // the lease was revoked in the meantime
		}
		m.content.remove(leaseDigest(l))
		l.Remaining = remaining
		m.content.add(leaseDigest(l))
		m.hash.fold(effectRemaining, uint64(c.GetID()), uint64(remaining))
		m.leaseEffects = append(m.leaseEffects, LeaseEffect{ID: c.GetID(), Checkpointed: true, Remaining: remaining})
	}
	return emptyReply(want), nil
}

// A writeTx is a store transaction that also updates the leases, events and hashes.
type writeTx struct {
	*mvcc.Tx
	m *Machine
}

func (m *Machine) begin() *writeTx {
	m.tx = writeTx{Tx: m.kv.Begin(), m: m}
	return &m.tx
}

// put executes a validated put and moves the key to its new lease.
func (w *writeTx) put(p *putRequest) (prev mvcc.Record) {
	value, leaseID := p.value, p.lease
	if p.ignoreValue || p.ignoreLease {
		// An earlier delete in the same txn may have removed the key since it was checked. The put
		// then inherits no value or lease.
		if old, ok := w.Get(p.key); ok {
			if p.ignoreValue {
				value = old.Value()
			}
			if p.ignoreLease {
				leaseID = old.Lease()
			}
		}
	}
	prev = w.putWithOrigin(p.key, value, leaseID, p.origin)
	if len(w.m.quotas.list) > 0 {
		w.m.chargePut(p.key, value, prev)
	}
	var old int64
	if prev != nil {
		old = prev.Lease()
		w.m.content.remove(digest(prev))
	}
	if old != leaseID {
		if simbug.On(simbug.LeaseKeysStay) {
			old = 0
		}
		if old != 0 {
			w.m.leases.Detach(p.key, old)
		}
		if leaseID != 0 {
			w.m.leases.Attach(p.key, leaseID)
			if len(value) == 0 && lease.IsTimerKey(string(p.key), leaseID) {
				w.m.leaseEffects = append(w.m.leaseEffects, LeaseEffect{ID: leaseID, Timer: true})
			}
		}
	}
	return prev
}

// deleteRange deletes keys and detaches them from their leases. visit may be nil.
func (w *writeTx) deleteRange(key, end []byte, o Origin, visit func(prev mvcc.Record)) int64 {
	if w.recordsOrigin(o) {
		w.SetOrigin(int64(o))
		defer w.SetOrigin(0)
	}
	return w.DeleteRange(key, end, func(prev mvcc.Record) {
		w.m.content.remove(digest(prev))
		if len(w.m.quotas.list) > 0 {
			w.m.chargeDelete(prev)
		}
		if id := prev.Lease(); id != 0 {
			w.m.leases.Detach(prev.Key(), id)
		}
		if visit != nil {
			visit(prev)
		}
	})
}

// revoke removes a lease and deletes its keys.
func (w *writeTx) revoke(id int64) error {
	l, _ := w.m.leases.Lookup(id)
	keys, err := w.m.leases.Revoke(id)
	if err != nil {
		return err
	}
	if l.Suspect != 0 {
		w.m.suspects--
	}
	w.m.content.remove(leaseDigest(l))
	if simbug.On(simbug.LeaseKeyOutlives) && len(keys) > 0 {
		keys = keys[1:]
	}
	for _, k := range keys {
		w.expire(k)
	}
	w.m.hash.fold(effectRevoke, uint64(id), 0)
	w.m.leaseEffects = append(w.m.leaseEffects, LeaseEffect{ID: id})
	return nil
}

// commit ends the transaction, adds its events to the hashes and queues them for TakeEvents.
func (w *writeTx) commit() {
	rev, events := w.Commit()
	for i := range events {
		tag, d := effectPut, digest(events[i].KV)
		if events[i].Delete {
			tag = effectDelete
		} else {
			w.m.content.add(d)
		}
		w.m.hash.fold(tag, uint64(rev), d)
	}
	if len(w.m.quotas.touched) > 0 {
		w.m.settleCharges()
	}

	// Copy the shorter list, because the events of one deletion can be as large as the store.
	if len(events) > len(w.m.events) {
		w.m.events = slices.Insert(events, 0, w.m.events...)
	} else {
		w.m.events = append(w.m.events, events...)
	}
}

var _ leaseReader = (*lease.Table)(nil)
