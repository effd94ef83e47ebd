package machine

import (
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The quota counts logical bytes: all uncompacted versions of keys, and all leases. The count is
// the same on every member, regardless of how much memory each has freed.
//
// A command that takes space (a put, a txn with a put, or a lease grant) is rejected before it is
// applied if it would exceed the quota. A command that frees space is always admitted. Some
// essential writes may use extra space above the quota; see reserve.go. A txn that only ends a
// client's wait on a key is also admitted; see waiting.go.

const (
	leaseCost = 64 // bytes that each lease counts against the quota
	putCost   = 64 // estimated overhead of a put, in addition to key and value
)

func costPut(key, value int) int64 { return int64(putCost + key + value) }

// cost returns the space that the more expensive branch of a txn may take.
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

// used returns the bytes that count against the quota.
func (m *Machine) used() int64 { return m.kv.Bytes() + int64(m.leases.Len())*leaseCost }

// admit rejects a write that would exceed the quota. It then also raises the NOSPACE alarm for the
// member that received the request. While the alarm is active, admit rejects every write that takes
// space.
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

// settleQuota runs after each command. It updates the usage of the reserve, and clears the NOSPACE
// alarm if there is enough space again. The argument is the number of bytes that were in use before
// the command.
func (m *Machine) settleQuota(before int64) {
	m.settleReserve(before)
	if m.full {
		m.clearFull()
	}
	if m.filling == nil {
		return
	}

	used, s := m.used(), &m.settings
	if used>>20 > before>>20 || (s.Quota >= 0 && used > NearlyFullAt(s.Quota, s.MaxRequestBytes)) {
		m.filling()
	}
}

// NearlyFullAt returns the usage above which less than a quarter of the quota is free, or too little
// for the largest request.
func NearlyFullAt(quota, maxRequest int64) int64 { return quota - max(quota/4, maxRequest) }

// ClearsAt returns the usage at or below which the NOSPACE alarm is cleared automatically.
func ClearsAt(quota int64) int64 { return quota - quota/8 }

// clearFull clears the NOSPACE alarms once an eighth of the quota is free. The hysteresis keeps the
// alarm from flapping at the limit.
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
	m.log.Info("usage is below the quota again; cleared the NOSPACE alarm", "used", m.used(), "quota", q)
}

// minAlarmReport is the minimum time for which a NOSPACE alarm is reported. One large value can
// raise the alarm in a mostly empty store, and the alarm then clears immediately. Without this
// minimum, the operator could not see why the write was rejected.
const minAlarmReport = time.Minute

// A shortage records which member last hit the quota, and when. It is not replicated state: it
// blocks no writes and is lost on restart.
type shortage struct {
	member uint64
	time   int64 // leader's clock, in Unix nanoseconds
}

// ReportedAlarms returns the alarms to report to clients: the active ones, and a NOSPACE alarm that
// was raised within the last minute.
func (v *View) ReportedAlarms(now time.Time) []RaisedAlarm {
	recent := RaisedAlarm{Member: v.shortage.member, Type: pb.AlarmType_NOSPACE}
	i, found := slices.BinarySearchFunc(v.Alarms, recent, compareAlarms)
	if v.shortage.time == 0 || now.UnixNano()-v.shortage.time > int64(minAlarmReport) || found {
		return v.Alarms
	}
	return slices.Insert(slices.Clone(v.Alarms), i, recent)
}
