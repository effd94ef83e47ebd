package machine

import (
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The quota counts logical bytes: all versions that compaction hasn't given up,
// and leases. It is equal on all members whatever each has physically freed.
// What takes space (put, txn with a put, grant) is refused before it is applied;
// what gives back space always passes. Some writes may go on into the reserve (reserve.go).
// A txn that gives a waiter its turn also passes (waiting.go).

const (
	leaseCost = 64 // charged for a lease
	putCost   = 64 // charged for a put beyond key and value, before the store's own count is known
)

func costPut(key, value int) int64 { return int64(putCost + key + value) }

// cost is what the dearer branch of a txn may take.
func (t *txnRequest) cost() int64 { return max(costOps(t.success), costOps(t.failure)) }

func costOps(ops []operation) (n int64) {
	for i := range ops {
		switch o := &ops[i]; o.kind {
		case opPut:
			n += costPut(len(o.put.key), len(o.put.value))
		case opTxn:
			n += o.txn.cost()
		}
	}
	return n
}

// used is the space taken, as the quota counts it.
func (m *Machine) used() int64 { return m.kv.Bytes() + int64(m.leases.Len())*leaseCost }

// admit refuses what would exceed the quota, raising the alarm in the name of
// the member that took the request, and everything that takes space while the
// alarm stands.
func (m *Machine) admit(cost int64, member uint64) error {
	if cost == 0 {
		return nil
	}
	if m.alarms.has(pb.AlarmType_NOSPACE) {
		return ErrNoSpace
	}
	if m.settings.Quota < 0 || m.used()+cost <= m.settings.Quota {
		return nil
	}
	m.full = true
	m.setAlarm(RaisedAlarm{Member: member, Type: pb.AlarmType_NOSPACE}, true)
	m.shortage = shortage{member, m.maxTime}
	m.log.Warn("quota reached", "used", m.used(), "quota", m.settings.Quota)
	return ErrNoSpace
}

// settleQuota runs after each command, with the bytes in use before it.
func (m *Machine) settleQuota(before int64) {
	m.settleReserve(before)
	if m.full {
		m.clearFull()
	}
	if m.filling != nil && m.settings.Quota >= 0 && m.used() > m.settings.Quota/2 {
		m.filling()
	}
}

// ClearsAt returns the bytes in use at or below which the NOSPACE alarm clears itself.
func ClearsAt(quota int64) int64 { return quota - quota/8 }

// clearFull clears the NOSPACE alarms once an eighth of the quota is free again,
// so that the alarm doesn't flicker at the limit.
func (m *Machine) clearFull() {
	q := m.settings.Quota
	if q >= 0 && m.used() > ClearsAt(q) {
		return
	}
	m.full = false
	for _, a := range m.alarms {
		if a.Type == pb.AlarmType_NOSPACE {
			m.setAlarm(a, false)
		}
	}
	m.log.Info("quota has room again", "used", m.used(), "quota", q)
}

// noticeable is how long the NOSPACE alarm is told at least. One large value may raise it in a store with much room, where it ends
// at once: nobody would know why his write was refused.
const noticeable = time.Minute

// shortage is who last found no space, and when. It is no part of the replicated state: it bars no writes, and a restart forgets it.
type shortage struct {
	member uint64
	time   int64 // of the leader, unix nanoseconds
}

// Told are the alarms as operators and programs hear of them: those in force, and NOSPACE for a while after it began.
func (v *View) Told(now time.Time) []RaisedAlarm {
	recent := RaisedAlarm{Member: v.shortage.member, Type: pb.AlarmType_NOSPACE}
	i, found := slices.BinarySearchFunc(v.Alarms, recent, compareAlarms)
	if v.shortage.time == 0 || now.UnixNano()-v.shortage.time > int64(noticeable) || found {
		return v.Alarms
	}
	return slices.Insert(slices.Clone(v.Alarms), i, recent)
}
