package machine

import (
	"cmp"
	"fmt"
	"log/slog"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/historyid"
)

// Config is what a machine needs to know beyond its state. The zero value works.
type Config struct {
	// Settings a state begins with that brings none of its own; zero fields have
	// their defaults. All founding members must be given the same. Afterwards
	// settings change by command.
	Settings Settings
	Logger   *slog.Logger
	// Speaks is Latest if 0. The simulator has members of an earlier release by it.
	Speaks Level
	// ChunkBytes is mvcc's SetChunkSize, which the simulator's small states need; 0: as usual.
	ChunkBytes int
	// LoggedIn is told of each login as it is applied, those of a log that is replayed
	// included. It must be quick.
	LoggedIn func(Login)
	// Filling is called after each command that leaves more than half of the quota in use. It must
	// be quick.
	Filling func()
}

func (c Config) speaks() Level { return cmp.Or(c.Speaks, Latest) }

func (c Config) logger() *slog.Logger {
	if c.Logger == nil {
		return slog.New(slog.DiscardHandler)
	}
	return c.Logger
}

// Machine is the replicated state and the one place where it changes.
type Machine struct {
	log      *slog.Logger
	loggedIn func(Login)
	filling  func()

	kv *mvcc.Store
	// compacting is the revision of a compaction that left Background something to do; 0: none has.
	compacting int64
	leases     *lease.Table
	members    *membership.Set
	auth       *auth.State // replaced, never modified
	settings   Settings
	alarms     alarmList
	// full says that the NOSPACE alarm was raised because the quota was reached, so
	// that it is to be cleared once there is room again.
	full     bool
	shortage shortage
	reserve  reserveAccount
	quotas   quotaTable
	// disputed says that the CORRUPT alarm was raised because no majority had one
	// hash, so that it is to be cleared once one has.
	disputed       bool
	clusterVersion string
	speaks, level  Level // what this release and what the cluster does
	maxTime        int64 // the latest of all commands' times
	confState      *raftpb.ConfState
	history        historyid.ID
	advance        pendingAdvance

	index, term uint64 // of the last entry that was applied whole
	within      bool   // inside an entry: something was applied since
	hash        runningHash
	content     content
	recent      hashLog
	checks      []Checked // the last few

	// Used again for each command, to spare allocations.
	tx     writeTx
	txn    txnRequest
	txnRun txnRun

	// What was done since the owner last asked.
	events       []mvcc.Event
	leaseEffects []LeaseEffect
	suspects     int // leases with Suspect set
	found        []Checked

	diverged []uint64 // members that verdicts were about, since the start
	replays  uint64   // see Replays
}

// Replays says up to which index entries are carried out again after a start. That a
// member has diverged was reported when it happened, if not here then by the others,
// and it may have been replaced since: such a verdict is neither logged nor counted.
func (m *Machine) Replays(upTo uint64) { m.replays = upTo }

// LeaseEffect tells the leader's lessor what became of a lease.
type LeaseEffect struct {
	ID      int64
	Granted bool // with TTL
	// Checkpointed: Remaining seconds were recorded, or forgotten if 0. If neither this
	// nor Granted nor Suspicion is set, the lease is gone.
	Checkpointed   bool
	TTL, Remaining int64
	// Suspicion: the lease is kept until then (unix seconds) though it ran out, or is an ordinary one again if Until is 0.
	Suspicion bool
	Until     int64
}

// New returns the state with which every founding member begins: the given
// members and nothing else, at index 0.
func New(cfg Config, members ...membership.Member) (*Machine, error) {
	set, err := membership.NewSet(members, nil)
	if err != nil {
		return nil, fmt.Errorf("founding members: %w", err)
	}
	m := &Machine{
		log:       cfg.logger(),
		loggedIn:  cfg.LoggedIn,
		filling:   cfg.Filling,
		kv:        mvcc.New(),
		leases:    lease.NewTable(),
		members:   set,
		auth:      auth.New(),
		settings:  cfg.Settings.withDefaults(),
		confState: new(raftpb.ConfState),
		speaks:    cfg.speaks(),
		level:     FirstLevel,
	}
	if cfg.ChunkBytes > 0 {
		m.kv.SetChunkSize(cfg.ChunkBytes)
	}
	if err := m.settings.check(); err != nil {
		return nil, err
	}
	set.SetMaxLearners(int(m.settings.MaxLearners))
	for _, member := range set.Members() {
		if member.IsLearner {
			m.confState.Learners = append(m.confState.Learners, member.ID)
		} else {
			m.confState.Voters = append(m.confState.Voters, member.ID)
		}
	}
	return m, nil
}

// Index is the last entry that was applied whole, Term its term.
func (m *Machine) Index() uint64 { return m.index }

// Term is the term of the last entry that was applied whole.
func (m *Machine) Term() uint64 { return m.term }

// EndEntry marks the end of an entry; every entry has one, also an empty one and
// a configuration change. Entries come in order.
func (m *Machine) EndEntry(index, term uint64) {
	if index <= m.index || term < m.term {
		panic(fmt.Sprintf("machine: entry %d of term %d ends after entry %d of term %d", index, term, m.index, m.term))
	}
	m.index, m.term, m.within = index, term, false
	m.recent.add(index, m.stateHash())
}

// Members returns all members in id order. Don't write to it.
func (m *Machine) Members() []membership.Member { return m.members.Members() }

// TakeEvents hands over what happened to keys since the last call, in order of
// revision. Someone has to call it, or they pile up.
func (m *Machine) TakeEvents() []mvcc.Event {
	e := m.events
	m.events = nil
	return e
}

// LeaseEffects hands over what happened to leases since the last call. Someone
// has to call it, or they pile up.
func (m *Machine) LeaseEffects() []LeaseEffect {
	e := m.leaseEffects
	m.leaseEffects = nil
	return e
}

// Background does a slice of the physical work that compaction left, on up to n
// records, and reports whether there is more. It changes no result.
func (m *Machine) Background(n int) (more bool) {
	more = m.kv.CompactStep(n)
	if !more && m.compacting != 0 {
		m.log.Info("finished scheduled compaction", "compact-revision", m.compacting)
		m.compacting = 0
	}
	return more
}
