package machine

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// A View is the whole state at the end of one entry. It is immutable and safe for concurrent use.
// Callers must not modify anything that it refers to.
type View struct {
	KV     *mvcc.View
	Leases *lease.TableView
	Auth   *auth.State
	Quotas []PrefixQuota // sorted by prefix

	// History is the history ID. It is zero below the feature level HistorySince. In a restored
	// cluster, only its Lineage is set until BeginHistory is applied.
	History historyid.ID

	Index, Term    uint64
	ConfState      *raftpb.ConfState
	Members        []membership.Member // sorted by ID
	RemovedMembers []uint64            // sorted
	// Alarms lists the active alarms, sorted by type and then by member; see ReportedAlarms.
	Alarms         []RaisedAlarm
	Settings       Settings
	ClusterVersion string // "" until a leader has set it
	Level          Level  // the cluster's feature level
	MaxTime        int64  // latest wall clock of any leader, in Unix nanoseconds
	Used           int64  // bytes that count against Settings.Quota
	// Disputed is set if the CORRUPT alarm is raised because no majority of the members agreed on a
	// hash.
	Disputed bool
	Suspects int // number of leases kept past their expiry (see Suspicion)
	// Diverged lists the members whose state was found to differ from the cluster's since this
	// member started. The list is not replicated.
	Diverged []uint64
	// Hash combines the running hash and the content hash. Members compare it; see stateVersion.
	Hash uint64

	running  runningHash
	advance  pendingAdvance
	full     bool
	shortage shortage
	reserved int64 // bytes in use of the space reserved above the quota for essential writes
}

// HasAlarm reports whether any member has raised an alarm of this type.
func (v *View) HasAlarm(t pb.AlarmType) bool { return alarmList(v.Alarms).has(t) }

// Publish returns a View of the current state. It panics if called in the middle of an entry.
func (m *Machine) Publish() *View {
	if m.inEntry {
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
