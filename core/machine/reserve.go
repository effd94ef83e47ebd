package machine

import (
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/keyspace"
)

// The reserve is extra space above the quota for the essential writes listed at keyspace.Class.
// The bytes drawn from it are tracked separately, because not every byte above the quota comes from
// the reserve. Deletes are always admitted and leave tombstones, and the quota can be lowered.
// Neither of those may use up the reserve.

// reserveLevel is the feature level that introduced the reserve.
const reserveLevel Level = 3

// consumerLevel is the feature level that opened the reserve to the consumers of queues.
const consumerLevel Level = 4

// pauseLevel is the feature level that opened the reserve, and the margins of prefix quotas, to the
// pauses of queues.
const pauseLevel Level = 6

// reserveAccount tracks the use of the reserve.
type reserveAccount struct {
	// spent is the number of reserve bytes in use. It is replicated, and never exceeds the amount
	// by which the store is over its quota.
	spent   int64
	drawing bool // the current command was allowed to use the reserve
}

// reserveClass returns the put's class, which determines how much of the reserve the put may use.
func (p *putRequest) reserveClass(m *Machine) keyspace.Class {
	class, overwriteOnly := keyspace.ClassOfKey(p.key)
	if class == keyspace.ClassNone || len(p.key)+len(p.value) > keyspace.MaxReservePut {
		return keyspace.ClassNone
	}
	if overwriteOnly {
		w := m.begin()
		_, exists := w.Get(p.key)
		w.commit() // end the transaction, which wrote nothing
		if !exists {
			return keyspace.ClassNone
		}
	}
	return class
}

func (p *putRequest) consumerClass(m *Machine) keyspace.Class {
	if m.level < consumerLevel {
		return keyspace.ClassNone
	}
	if m.level >= pauseLevel && keyspace.IsQueuePause(p.key, p.value) {
		return keyspace.ClassOperator
	}
	return keyspace.ClassOfQueue(p.key, p.value, p.lease != 0)
}

// Reserved returns the number of bytes of the reserve that are in use.
func (v *View) Reserved() int64 { return v.reserved }

// reserveClass returns the lowest class of the puts in either branch. root reports whether the
// user has the root role, and nested whether t is part of another txn.
func (t *txnRequest) reserveClass(m *Machine, root, nested bool) keyspace.Class {
	class := keyspace.ClassOperator
	for _, ops := range [...][]operation{t.success, t.failure} {
		freeing := false
		for i := 0; i < len(ops) && class != keyspace.ClassNone; i++ {
			switch o := &ops[i]; o.kind {
			case opPut:
				frees := keyspace.IsFreeing(o.put.key, o.put.value) || freeing && o.put.ignoreValue
				freeing = frees
				if root && nested && (frees || keyspace.IsRecord(o.put.key, o.put.value)) {
					class = min(class, keyspace.ClassRecord)
				} else {
					class = min(class, max(o.put.reserveClass(m), o.put.consumerClass(m)))
				}
			case opTxn:
				class = min(class, o.txn.reserveClass(m, root, true))
			}
		}
	}
	return class
}

// keptByPut returns the size of the value that a put with ignore_value stores again. As in etcd,
// the quota admits a request by its own size. The reserve cannot, because a few kept values could
// use up the shares of all classes.
func (m *Machine) keptByPut(p *putRequest) int64 {
	if p.ignoreValue {
		if old, ok := m.get(p.key); ok {
			return int64(len(old.Value()))
		}
	}
	return 0
}

// keptByTxn is like keptByPut, for the branch of a txn that keeps more.
func (m *Machine) keptByTxn(t *txnRequest) (most int64) {
	for _, ops := range [...][]operation{t.success, t.failure} {
		var n int64
		for i := range ops {
			switch o := &ops[i]; o.kind {
			case opPut:
				n += m.keptByPut(&o.put)
			case opTxn:
				n += m.keptByTxn(o.txn)
			}
		}
		most = max(most, n)
	}
	return most
}

// admitPut, admitTxn and admitGrant accept a request if it fits in the quota, or else if it may use
// the reserve.

func (m *Machine) admitPut(p *putRequest, member uint64) error {
	cost := costPut(len(p.key), len(p.value))
	if err := m.admit(cost, member); err != nil && !m.drawReserve(cost+m.keptByPut(p), p.reserveClass(m)) {
		return err
	}
	return nil
}

func (m *Machine) admitTxn(t *txnRequest, c *Encoded) error {
	cost := t.cost()
	if m.isFull(cost) && m.onlyEndsWaits(t) {
		return nil
	}
	err := m.admit(cost, c.Member)
	if err == nil {
		return nil
	}
	if root := m.auth.CheckAdmin(c.Decode().User) == nil; !m.drawReserve(cost+m.keptByTxn(t), t.reserveClass(m, root, false)) {
		return err
	}
	return nil
}

func (m *Machine) admitGrant(id int64, member uint64) error {
	class := keyspace.ClassOfLease(id)
	if m.isReservedForHost(id) {
		class = keyspace.ClassOperator
	}
	if err := m.admit(leaseCost, member); err != nil && !m.drawReserve(leaseCost, class) {
		return err
	}
	return nil
}

// drawReserve reports whether a write that exceeds the quota may use the reserve.
func (m *Machine) drawReserve(cost int64, class keyspace.Class) bool {
	if simbug.On(simbug.FullStoreFreezes) {
		return false
	}
	if m.level < reserveLevel || class == keyspace.ClassNone {
		return false
	}
	quota := m.settings.Quota
	belowQuota := max(0, quota-m.used())
	m.reserve.drawing = quota < 0 || cost-belowQuota <= class.Limit(quota)-m.reserve.spent
	return m.reserve.drawing
}

// settleReserve updates the accounting of the reserve after each command. The argument is the
// number of bytes that were in use before the command. If the command was allowed to use the
// reserve, the bytes that it added are charged. Bytes freed by any command are refunded.
func (m *Machine) settleReserve(before int64) {
	r := &m.reserve
	if !r.drawing && r.spent == 0 {
		return
	}
	used, quota := m.used(), m.settings.Quota
	if r.drawing || used < before {
		r.spent += used - before
	}
	r.spent, r.drawing = max(0, min(r.spent, used-quota)), false
	if quota < 0 {
		r.spent = 0
	}
}
