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
	"github.com/musterhq/muster/internal/identity/historyid"
)

// Config configures a Machine. The zero value is valid.
type Config struct {
	// Settings are the initial settings, used if the state has none yet. Zero fields take their
	// defaults. All initial members must use the same values. Later changes require a command.
	Settings Settings
	Logger   *slog.Logger
	// Speaks is the highest feature level that this member supports. Zero means Latest. The
	// simulator sets it to model earlier releases.
	Speaks Level
	// ChunkBytes, if not 0, overrides the chunk size of package mvcc. The simulator sets it because
	// its stores are small.
	ChunkBytes int
	// LoggedIn is called for each applied login, including during log replay. It must return
	// quickly.
	LoggedIn func(Login)
	// Filling is called whenever the store has grown by another MiB, and after each command above
	// NearlyFullAt. It must return quickly.
	Filling func()
}

func (c Config) maxLevel() Level { return cmp.Or(c.Speaks, Latest) }

func (c Config) logger() *slog.Logger {
	if c.Logger == nil {
		return slog.New(slog.DiscardHandler)
	}
	return c.Logger
}

// A Machine holds the replicated state and applies all changes to it.
type Machine struct {
	log      *slog.Logger
	loggedIn func(Login)
	filling  func()

	kv *mvcc.Store
	// compacting is the revision of the compaction that Background is working on, or 0.
	compacting int64
	leases     *lease.Table
	members    *membership.Set
	auth       *auth.State // replaced, never modified
	settings   Settings
	alarms     alarmList
	// full is set if the NOSPACE alarm was raised by reaching the quota. Such an alarm is cleared
	// automatically once there is enough space.
	full     bool
	shortage shortage
	reserve  reserveAccount
	quotas   quotaTable
	// disputed is set if the CORRUPT alarm was raised because no majority of members agreed on a
	// hash. Such an alarm is cleared automatically once a majority agrees.
	disputed        bool
	clusterVersion  string
	maxLevel, level Level // the feature levels of this release and of the cluster
	maxTime         int64 // the latest timestamp of any applied command
	confState       *raftpb.ConfState
	history         historyid.ID
	advance         pendingAdvance

	index, term uint64 // index and term of the last fully applied entry
	inEntry     bool   // a command was applied since EndEntry
	hash        runningHash
	content     contentHash
	recent      hashLog
	checks      []Checked // the most recent hash checks

	// Reused for each command to avoid allocations.
	tx        writeTx
	txn       txnRequest
	txnRun    txnRun
	appendRun appendRun

	sizes sizeCache

	// Output that the caller has not taken yet.
	events       []mvcc.Event
	leaseEffects []LeaseEffect
	suspects     int // number of leases kept past their expiry (see Suspicion)
	newChecks    []Checked

	diverged  []uint64 // members found to have diverged since this process started
	replayEnd uint64   // see SetReplayEnd
}

// SetReplayEnd tells the machine that the entries up to the given index are being replayed after a
// restart. During the replay, a HashVerdict that another member has diverged is neither logged nor
// counted. That verdict was reported when it was first applied, and the member may have been
// replaced since.
func (m *Machine) SetReplayEnd(upTo uint64) { m.replayEnd = upTo }

// A LeaseEffect reports a change of a lease to the leader's lessor.
type LeaseEffect struct {
	ID      int64
	Granted bool // the lease was granted, for the time in the TTL field
	// Checkpointed means that the lease's remaining TTL was recorded as Remaining seconds. If
	// Remaining is 0, the recorded value was cleared.
	Checkpointed   bool
	TTL, Remaining int64
	// Suspicion is set if the lease's suspect state changed (see the type Suspicion). If Until is
	// not 0, the lease has expired but is kept until that Unix time. If Until is 0, the lease is
	// back to normal.
	Suspicion bool
	Until     int64
	Timer     bool // the lease has become a timer; see lease.IsTimerKey
}

// Ended reports whether the lease was revoked or has expired.
func (e LeaseEffect) Ended() bool { return e == LeaseEffect{ID: e.ID} }

// New returns the initial state of a new cluster: the given members and no data, at index 0.
func New(cfg Config, members ...membership.Member) (*Machine, error) {
	set, err := membership.NewSet(members, nil)
	if err != nil {
		return nil, fmt.Errorf("initial members: %w", err)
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
		maxLevel:  cfg.maxLevel(),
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

// Index returns the index of the last fully applied entry.
func (m *Machine) Index() uint64 { return m.index }

// Term returns the term of the last fully applied entry.
func (m *Machine) Term() uint64 { return m.term }

// EndEntry marks the end of an entry. It must be called for every entry in order, including empty
// entries and configuration changes.
func (m *Machine) EndEntry(index, term uint64) {
	if index <= m.index || term < m.term {
		panic(fmt.Sprintf("machine: EndEntry called out of order: entry %d of term %d after entry %d of term %d", index, term, m.index, m.term))
	}
	m.index, m.term, m.inEntry = index, term, false
	m.recent.add(index, m.stateHash())
}

// Members returns all members, sorted by ID. The caller must not modify the slice.
func (m *Machine) Members() []membership.Member { return m.members.Members() }

// TakeEvents returns and clears the key events since the last call, in revision order. They
// accumulate until it is called.
func (m *Machine) TakeEvents() []mvcc.Event {
	e := m.events
	m.events = nil
	return e
}

// TakeLeaseEffects returns and clears the lease changes since the last call. They accumulate until
// it is called.
func (m *Machine) TakeLeaseEffects() []LeaseEffect {
	e := m.leaseEffects
	m.leaseEffects = nil
	return e
}

// Background frees the memory of compacted versions. It processes up to n records, and reports
// whether work remains. It has no effect on the result of any command or read.
func (m *Machine) Background(n int) (more bool) {
	more = m.kv.CompactStep(n)
	if !more && m.compacting != 0 {
		m.log.Info("finished scheduled compaction", "compact-revision", m.compacting)
		m.compacting = 0
	}
	return more
}

// Events returns what TakeEvents would, without taking it.
func (m *Machine) Events() []mvcc.Event { return m.events }

// AuthEnabled reports whether authentication is enabled.
func (m *Machine) AuthEnabled() bool { return m.auth.Enabled }

// Value returns the current value of a key, or nil.
func (m *Machine) Value(key string) []byte {
	if record, ok := m.kv.Get([]byte(key)); ok {
		return record.Value()
	}
	return nil
}

// Count returns the number of keys that exist in [key, end).
func (m *Machine) Count(key, end string) int64 { return m.kv.Count([]byte(key), []byte(end)) }
