package server

import (
	"cmp"
	"context"
	"math"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/core/overload"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/limit/budget"
)

// Node is the part of a raft member that the server uses. *node.Node implements it.
type Node interface {
	v3rpc.Node
	ID() uint64
	ClusterID() uint64
	// Bootstrapping reports whether the member was opened as an initial member with an empty log.
	Bootstrapping() bool
	Hub() *watch.Hub
	Overload() overload.State
	Stuck() bool
	// ReadLog returns a reader of the log that starts at the index first.
	ReadLog(first uint64) *wal.Reader
	// Room returns how many more writes the member can accept now, and its limit on pending writes.
	Room() (free, of int)
	// WaitReady blocks until the member knows a leader and has caught up.
	WaitReady(ctx context.Context) error
	// WaitReadable and InOutage concern a start without a quorum; see [node.Node.InOutage].
	WaitReadable(ctx context.Context) (current time.Time, _ error)
	InOutage() bool
	// ConfirmedBeforeRestart is [node.Node.ConfirmedBeforeRestart].
	ConfirmedBeforeRestart(ctx context.Context) time.Time
	// Alive returns nil once the member has shown that it is responsive.
	Alive(ctx context.Context) error
	// LateRenewals is [node.Node.LateRenewals].
	LateRenewals(ctx context.Context, ids []int64) (map[int64]lease.Renewal, error)
	// Query asks another member for state that is local to that member; see Insight.AnswerWith.
	Query(ctx context.Context, member uint64, question []byte) ([]byte, error)
	// FetchAuthors is [node.Node.FetchAuthors].
	FetchAuthors(ctx context.Context, fetch func(context.Context, []int64) ([]journal.Write, error)) error
	// Done returns a channel that is closed when the member stops. Err returns why it stopped, or
	// nil if Close stopped it.
	Done() <-chan struct{}
	Err() error
	Close(ctx context.Context) error
}

func openNode(ctx context.Context, cfg node.Config) (Node, error) {
	n, err := node.Open(ctx, cfg)
	if err != nil {
		// Return a literal nil. A nil *node.Node would become a non-nil Node interface value.
		return nil, err
	}
	return n, nil
}

// nodeConfig converts the server's settings to the node's configuration.
func nodeConfig(c *Config, peers []net.Listener, in *ops.Instruments) (node.Config, error) {
	nc, err := c.bootstrapConfig()
	if err != nil {
		return node.Config{}, err
	}
	nc.Join = c.InitialClusterState == "existing"
	nc.ClientURLs = c.AdvertiseClientURLs
	nc.PeerListeners = peers
	nc.CheckpointEntries = c.SnapshotCount
	nc.Tick = c.HeartbeatInterval
	nc.ElectionTicks = int(c.ElectionTimeout / c.HeartbeatInterval)
	c.filling = make(chan struct{}, 1)
	nc.Machine = machine.Config{
		Settings: machine.Settings{
			Quota:           c.QuotaBackendBytes,
			MaxTxnOps:       int64(c.MaxTxnOps),
			MaxRequestBytes: int64(c.MaxRequestBytes),
			// A lease must outlive a leader election.
			MinLeaseTTL: int64(math.Ceil(1.5 * c.ElectionTimeout.Seconds())),
			MaxLearners: int64(c.MaxLearners),
		},
		Logger:  c.Logger,
		Filling: func() { chanutil.Signal(c.filling) },
	}
	nc.Memory, nc.MemoryWithSwap = c.memory.process, c.memory.withSwap
	nc.VolumeSize = c.volumeSize
	nc.InitialQuota = min(budget.StoreCapacity(cmp.Or(c.memory.high, c.memory.system)), machine.DefaultSettings().Quota)
	nc.Watch = watch.Config{Logger: c.Logger}
	nc.Suspects = c.Suspects
	nc.MaxLevel = machine.Level(c.MaxFeatureLevel)
	nc.IgnoreOldCluster = c.IgnoreOldCluster
	nc.NeedsToken, nc.EnrollsItself = keyring.Exists(c.keyringDir()), c.OwnAdminProfile
	nc.NoSync = c.UnsafeNoFsync
	nc.NoStrictReconfig = !c.StrictReconfigCheck
	nc.MaxPending = int(c.MaxPendingRequests)
	nc.Logger = c.Logger
	nc.Metrics = nodeMetrics(in)
	nc.Ticker = c.ticker
	return nc, nil
}

// nodeMetrics connects the node's measurement callbacks to the Prometheus instruments.
func nodeMetrics(in *ops.Instruments) node.Metrics {
	sent, received := byPeer(in.PeerSentBytes.WithLabelValues), byPeer(in.PeerRecvBytes.WithLabelValues)
	failed, roundTrip := byPeer(in.PeerSentFailed.WithLabelValues), byPeer(in.PeerRoundTrip.WithLabelValues)
	return node.Metrics{
		LogSync: func(d time.Duration) { in.WALFsync.Observe(d.Seconds()) },
		LogWrite: func(d time.Duration, bytes int) {
			in.WALWrite.Observe(d.Seconds())
			in.WALBytes.Add(float64(bytes))
		},
		CheckpointSync:  func(d time.Duration) { in.CheckpointSync.Observe(d.Seconds()) },
		CheckpointTaken: func(d time.Duration, _ int64) { in.Checkpoint.Observe(d.Seconds()) },
		Peers: transport.Metrics{
			Sent: func(peer uint64, bytes int) {
				sent(peer).Add(float64(bytes))
			},
			Received: func(peer uint64, bytes int) {
				received(peer).Add(float64(bytes))
			},
			Lost: func(peer uint64) { failed(peer).Inc() },
		},
		PeerRoundTrip: func(peer uint64, d time.Duration) {
			roundTrip(peer).Observe(d.Seconds())
			failed(peer) // creates the peer's failure counter with value 0
		},
	}
}

// opsMember adapts a Node to the interface that package ops needs.
type opsMember struct{ Node }

func (m opsMember) Alarms() []string {
	var names []string
	for _, a := range m.View().Alarms {
		// Omit AlarmSuspect, which means that too many leases stopped being renewed at once. That
		// is a failure of other hosts, so it must not make a supervisor restart this member.
		if a.Type != machine.AlarmSuspect {
			names = append(names, a.Type.String())
		}
	}
	return names
}

func (m opsMember) Stats() ops.Stats {
	st, v, w := m.Status(), m.View(), m.Hub().Stats()
	s := ops.Stats{
		HasLeader:          st.Leader != 0,
		IsLeader:           st.Leader == st.ID,
		Term:               m.Term(),
		ClusterVersion:     v.ClusterVersion,
		FeatureLevel:       uint8(v.Level),
		OwnFeatureLevel:    uint8(machine.Latest),
		LeaderChanges:      uint64(st.LeaderChanges),
		ProposalsCommitted: st.CommitIndex,
		ProposalsApplied:   st.AppliedIndex,
		ProposalsFailed:    uint64(st.FailedProposals),
		ProposalsPending:   st.Pending,
		DBSize:             st.DBSize,
		DBInUse:            st.InUse,
		Quota:              st.Quota,
		Revision:           v.KV.Rev(),
		CompactRevision:    v.KV.CompactRev(),
		Keys:               v.KV.Keys(),
		WatchStreams:       w.Streams,
		Watchers:           w.Watchers,
		SlowWatchers:       w.Behind,
		PendingEvents:      w.PendingEvents,
		Events:             w.Events,
		WatchersFellBehind: w.Demotions,
		ConnectedPeers:     st.ConnectedPeers,

		Puts: st.Puts, Deletes: st.Deletes, Txns: st.Txns,
		LeasesGranted: st.LeasesGranted, LeasesRevoked: st.LeasesRevoked,
		LeasesSuspect: v.Suspects, LeasesRenewed: st.LeasesRenewed, LeasesExpired: st.LeasesExpired,
		LeasesPaused: st.LeasesPaused, Overloaded: st.Overloaded,
		ReadIndexesFailed: st.FailedReads, HeartbeatSendFailure: st.LateHeartbeats,
		ApplyingSnapshot: st.Restoring,
		DivergedMembers:  uint64(len(v.Diverged)),
	}
	for _, member := range v.Members {
		s.Peers = append(s.Peers, member.ID)
		if slices.Contains(v.Diverged, member.ID) {
			s.Diverged = append(s.Diverged, member.ID)
		}
	}
	return s
}

// byPeer returns a function that looks up a peer's metric series. It caches the series, because a
// lookup happens for every message between members.
func byPeer[T any](labelled func(...string) T) func(peer uint64) T {
	var mu sync.Mutex
	known := map[uint64]T{}
	return func(peer uint64) T {
		mu.Lock()
		defer mu.Unlock()
		series, ok := known[peer]
		if !ok {
			series = labelled(membership.FormatID(peer))
			known[peer] = series
		}
		return series
	}
}
