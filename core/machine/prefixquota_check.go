package machine

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/keyspace"
)

// A write cannot be undone, so its effect on prefix quotas is computed before it is executed. Most
// writes stay within the quota even if every key in them is assumed to be new. Such writes are
// admitted without reading the store.
//
// Prefix quotas are checked before the cluster's quota, so a write that exceeds a prefix quota
// raises no NOSPACE alarm.

// fits reports whether the usage of the quota that covers key can grow by the given amount. It
// returns true if no quota covers key.
func (t *quotaTable) fits(key []byte, growth Amount) bool {
	i := t.find(key)
	if i < 0 {
		return true
	}
	q := &t.list[i]
	return (q.Limit.Bytes == Unlimited || q.Used.Bytes+growth.Bytes <= q.Limit.Bytes) &&
		(q.Limit.Keys == Unlimited || q.Used.Keys+growth.Keys <= q.Limit.Keys)
}

// maxGrowth returns an upper bound on the usage that a put adds.
func (p *putRequest) maxGrowth() Amount {
	return Amount{Bytes: int64(len(p.key) + len(p.value)), Keys: 1}
}

// eachPut calls visit for the puts of all branches.
func (t *txnRequest) eachPut(visit func(*putRequest)) {
	for _, ops := range [...][]operation{t.success, t.failure} {
		for i := range ops {
			switch o := &ops[i]; o.kind {
			case opPut:
				visit(&o.put)
			case opTxn:
				o.txn.eachPut(visit)
			}
		}
	}
}

// checkPutQuota rejects a put that exceeds a prefix quota.
func (m *Machine) checkPutQuota(p *putRequest) error {
	if m.quotas.fits(p.key, p.maxGrowth()) {
		return nil
	}
	return m.checkNetGrowth(&txnRequest{success: []operation{{kind: opPut, put: *p}}})
}

// checkTxnQuota rejects a txn that exceeds a prefix quota.
func (m *Machine) checkTxnQuota(r *txnRequest) error {
	var growth Amount
	r.eachPut(func(p *putRequest) { growth.add(p.maxGrowth()) })
	fits := true
	r.eachPut(func(p *putRequest) { fits = fits && m.quotas.fits(p.key, growth) })
	if fits {
		return nil
	}
	return m.checkNetGrowth(r)
}

// checkNetGrowth checks the net effect of the operations that a txn would execute.
func (m *Machine) checkNetGrowth(r *txnRequest) error {
	w := m.begin()
	defer w.commit() // ends the transaction; this check writes nothing
	run := txnRun{state: w.Tx, leases: m.leases, rev: m.kv.Rev(), compactRev: m.kv.CompactRev()}
	run.choosePath(r)
	if err := run.check(r); err != nil {
		return err
	}
	run.next = 0
	plan := writePlan{state: w.Tx, level: m.level}
	plan.collect(&run, r)
	slices.SortFunc(plan.deletes, func(a, b plannedDelete) int { return strings.Compare(a.Begin(), b.Begin()) })

	byQuota := make(map[int][]plannedPut)
	var order []int
	for _, p := range plan.puts {
		if i := m.quotas.find(p.key); i >= 0 {
			if byQuota[i] == nil {
				order = append(order, i)
			}
			byQuota[i] = append(byQuota[i], p)
		}
	}
	for _, i := range order {
		q := &m.quotas.list[i]
		growth, class := plan.effect(q.Prefix, byQuota[i])
		if err := q.admit(growth, class, m.level); err != nil {
			return err
		}
	}
	return nil
}

// writePlan holds the puts and deletes in the branches that a transaction will execute. No key is
// put twice, but a key may be both put and deleted, in either order.
type writePlan struct {
	state   reader
	level   Level
	puts    []plannedPut
	deletes []plannedDelete
}

type plannedPut struct {
	*putRequest
	step int
}

type plannedDelete struct {
	interval.Range
	step int
}

func (w *writePlan) collect(run *txnRun, r *txnRequest) {
	_, ops := run.nextBranch(r)
	for i := range ops {
		switch o, step := &ops[i], len(w.puts)+len(w.deletes); o.kind {
		case opPut:
			w.puts = append(w.puts, plannedPut{&o.put, step})
		case opDelete:
			w.deletes = append(w.deletes, plannedDelete{interval.Of(o.del.key, o.del.end), step})
		case opTxn:
			w.collect(run, o.txn)
		}
	}
}

// deleted returns how many bytes and keys the planned deletes would free under prefix. Each key is
// counted once. w.deletes must be sorted.
func (w *writePlan) deleted(prefix string) (sum Amount) {
	from := allKeys.Begin() // the variable from is where the uncounted keys begin
	for _, d := range w.deletes {
		from = max(from, d.Begin())
		end, bounded := d.End()
		if !bounded {
			sum.add(measure(w.state, interval.From([]byte(from)), prefix).all)
			break
		}
		if from < end {
			sum.add(measure(w.state, interval.Span([]byte(from), []byte(end)), prefix).all)
			from = end
		}
	}
	return sum
}

// deletedAround reports whether the txn deletes p's key before the put, and whether it does so
// after the put.
func (w *writePlan) deletedAround(p plannedPut) (before, after bool) {
	for _, d := range w.deletes {
		if d.Contains(p.key) {
			before, after = before || d.step < p.step, after || d.step > p.step
		}
	}
	return before, after
}

// The method effect returns the transaction's net growth under prefix. The argument puts must hold
// the transaction's puts under that prefix. The second result is the lowest reserve class among the
// puts that add or enlarge a key.
func (w *writePlan) effect(prefix string, puts []plannedPut) (growth Amount, class keyspace.Class) {
	exists := func(key []byte) bool { _, ok := w.state.Get(key); return ok }
	gone := w.deleted(prefix)
	class = keyspace.ClassOperator
	var moves int64
	for _, p := range puts {
		deletedBefore, deletedAfter := w.deletedAround(p)
		if deletedAfter {
			continue
		}
		value, leaseID := p.value, p.lease
		old, existed := w.state.Get(p.key)
		if existed && !deletedBefore && p.ignoreValue {
			value = old.Value()
		}
		if existed && !deletedBefore && p.ignoreLease {
			leaseID = old.Lease()
		}
		delta := Amount{Bytes: int64(len(p.key) + len(value)), Keys: 1}
		if existed {
			delta = Amount{Bytes: delta.Bytes - recordSize(old)}
		}
		if existed && deletedBefore { // the put recreates the key
			gone.add(Amount{Bytes: -recordSize(old), Keys: -1})
		}
		growth.add(delta)
		if delta.Bytes <= 0 {
			continue
		}
		c, moved := keyspace.Growth{Key: p.key, Bytes: delta.Bytes, New: !existed, Token: leaseID != 0 && len(value) == 0}.Class(exists)
		if w.level >= pauseLevel && keyspace.IsQueuePause(p.key, value) {
			c, moved = keyspace.ClassOperator, false
		}
		class = min(class, c)
		if moved {
			moves++
		}
	}
	if moves > gone.Keys {
		class = keyspace.ClassNone
	}
	if simbug.On(simbug.QuotaGross) {
		gone = Amount{}
	}
	return Amount{Bytes: growth.Bytes - gone.Bytes, Keys: growth.Keys - gone.Keys}, class
}

// admit returns an error if the growth would exceed the quota's limit. A privileged write, whose
// class is not keyspace.ClassNone, may exceed the limit by that class's margin.
//
// The fences of sequences are charged to the margin, so that they take no room from other writes.
// Any user can write a key that looks like one, so that holds only within their share of the margin.
func (q *PrefixQuota) admit(growth Amount, class keyspace.Class, level Level) error {
	for _, d := range [...]struct {
		unit                                         string
		growth, used, fences, limit, base, minMargin int64
	}{
		{"keys", growth.Keys, q.Used.Keys, q.fences.Keys, q.Limit.Keys, q.base.Keys, keyspace.MinMarginKeys},
		{"bytes", growth.Bytes, q.Used.Bytes, q.fences.Bytes, q.Limit.Bytes, q.base.Bytes, keyspace.MinMarginBytes},
	} {
		ceiling := d.limit
		if level >= AppendSince {
			ceiling += min(d.fences, fenceClass.Margin(d.base, d.minMargin))
		}
		if class != keyspace.ClassNone {
			ceiling = d.base + class.Margin(d.base, d.minMargin)
		}
		if d.limit != Unlimited && d.growth > 0 && d.used+d.growth > ceiling {
			return fmt.Errorf("%w: %q uses %d of %d %s, and the write would add %d; delete keys under the prefix, or raise the limit with 'muster ctl quota set'",
				ErrQuotaExceeded, q.Prefix, d.used, d.limit, d.unit, d.growth)
		}
	}
	return nil
}
