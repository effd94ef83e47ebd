package machine

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/historyid"
)

// View is the whole state at the end of one entry. It never changes and any
// number of goroutines may read it; nothing it refers to may be written to.
type View struct {
	KV     *mvcc.View
	Leases *lease.TableView
	Auth   *auth.State
	Quotas []PrefixQuota // by prefix

	// History is unknown below HistorySince. A restored cluster has only its lineage at first.
	History historyid.ID

	Index, Term    uint64
	ConfState      *raftpb.ConfState
	Members        []membership.Member // by id
	RemovedMembers []uint64            // in order
	Alarms         []RaisedAlarm       // in force, by type, then member; see Told
	Settings       Settings
	ClusterVersion string   // "" until a leader has set it
	Level          Level    // what may be proposed; see Allows
	MaxTime        int64    // latest wall clock of any leader, unix nanoseconds
	Used           int64    // bytes as the quota (Settings.Quota) counts them
	Disputed       bool     // the CORRUPT alarm is to end with the next verdict
	Suspects       int      // leases that ran out and are kept
	Diverged       []uint64 // members found to have diverged since this one started; not replicated
	Hash           uint64   // over all effects and what they led to, of version stateVersion

	running  runningHash
	advance  pendingAdvance
	full     bool
	shortage shortage
	reserved int64 // bytes of the reserve in use
}

// HasAlarm reports whether any member has raised an alarm of this type.
func (v *View) HasAlarm(t pb.AlarmType) bool { return alarmList(v.Alarms).has(t) }

// Publish freezes the state as it is. It must be at the end of an entry.
func (m *Machine) Publish() *View {
	if m.within {
		panic("machine: Publish inside an entry; call EndEntry first")
	}
	return &View{
		KV:             m.kv.Publish(),
		Leases:         m.leases.Publish(),
		Auth:           m.auth,
		Quotas:         m.quotas.publish(),
		History:        m.history,
		Index:          m.index,
		Term:           m.term,
		ConfState:      m.confState,
		Members:        m.members.Members(),
		RemovedMembers: m.members.Removed(),
		Alarms:         m.alarms,
		Settings:       m.settings,
		ClusterVersion: m.clusterVersion,
		Level:          m.level,
		MaxTime:        m.maxTime,
		Used:           m.used(),
		Disputed:       m.disputed,
		Suspects:       m.suspects,
		Diverged:       m.diverged,
		Hash:           m.stateHash(),
		running:        m.hash,
		advance:        m.advance,
		full:           m.full,
		shortage:       m.shortage,
		reserved:       m.reserve.spent,
	}
}
