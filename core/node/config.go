package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/overload"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/base/idleticker"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Config configures a Node. Name, Dir and, on the first start, InitialCluster are required.
type Config struct {
	Name string
	Dir  string // data directory; created with mode 0700
	FS   vfs.FS // default vfs.OS()

	// InitialCluster maps member names to their advertised peer URLs. It determines the membership
	// on the first start only. Token distinguishes clusters that have the same URLs.
	InitialCluster map[string][]string
	Token          string
	// Join makes a member without data join the running cluster in InitialCluster instead of
	// bootstrapping a new one. The member must already have been added to that cluster.
	Join bool
	// JoinPeers lists peer URLs, which may include this member's own. On its first start the member
	// looks for a cluster at these URLs and requests to be added. If there is no cluster and Join
	// is false, the member may bootstrap one. With JoinPeers, InitialCluster lists only this
	// member. See core/node/join.
	JoinPeers []string
	// JoinOthers lists further peer URLs, at which there may be no member. They are queried if
	// JoinPeers leads to no cluster.
	JoinOthers []string
	// JoinExpect is how many members, including this one, must respond before it bootstraps.
	JoinExpect int
	// Admits makes this member accept join requests from members that use JoinPeers. The peer port
	// must then require authentication, either by certificate or by a token listed in Tokens.
	Admits bool
	Tokens transport.Tokens
	// Replacing, if not nil, is called before a dead member is removed for a joiner of the same name
	// at another address. An error postpones the replacement.
	Replacing func(ctx context.Context, name string) error
	// Introduce sends a join request. The default is transport.RequestJoin with this member's URLs.
	Introduce func(ctx context.Context, peerURL string, request []byte) ([]byte, error)
	// Visitor is a temporary name that identifies this member until it has joined; the default is
	// random. SeekOnce makes the member search for its cluster only once, without retrying.
	Visitor  string
	SeekOnce bool
	// WaitsFor is called with a description of what startup is waiting for, whenever that changes.
	WaitsFor func(what string)
	// Ask returns the encoded join.Info of the member at a peer URL (default transport.FetchInfo).
	Ask        func(ctx context.Context, peerURL string) ([]byte, error)
	ClientURLs []string // advertised; published to the cluster

	PeerListeners []net.Listener
	// Dial connects to a peer URL. Vouch rejects a peer whose certificate is not valid for that
	// peer's URLs. See transport.Config for both. By default TLS is not used.
	Dial  func(ctx context.Context, peerURL string) (net.Conn, error)
	Vouch func(conn net.Conn, urls []string) error
	// Outdated, if not nil, says when to replace a connection to a peer; see transport.Config.
	Outdated func() <-chan struct{}
	// Load, if not nil, describes the clients that wait for the member; see package overload. It must not
	// block.
	Load func() overload.Sample

	Tick          time.Duration // heartbeat interval, default 100 ms
	ElectionTicks int           // default 10
	// Ticker generates raft ticks. It may go idle, and client activity then wakes it. If Ticker is
	// nil, a ticker that never goes idle is used.
	Ticker *idleticker.Ticker

	// MaxLevel, if not 0, keeps the cluster's feature level from rising above it. It does not limit
	// what the member reads or applies, so a cluster that is already higher keeps this member.
	// It must not be below machine.Floor.
	MaxLevel machine.Level

	Machine machine.Config
	Watch   watch.Config
	Leases  lease.Config
	// Suspects selects the leases that are kept past their expiry when too many expire at once.
	Suspects SuspectConfig

	// IgnoreOldCluster lets a restored or reverted member start beside its old cluster.
	IgnoreOldCluster bool
	// NeedsToken tells errors that this member would need an enrollment token to join again, and
	// EnrollsItself that it would get one unaided.
	NeedsToken, EnrollsItself bool
	// NoStrictReconfig skips the quorum checks for changes requested through this member.
	NoStrictReconfig bool
	// HealthInterval is how long members must have been connected before the
	// membership may change (default 5 s, as etcd).
	HealthInterval time.Duration

	NoSync bool // unsafe: acknowledge before anything is on disk

	// Memory is how many bytes the process may use, or 0 if that is unknown; see memory.go.
	Memory int64
	// MemoryWithSwap is the number of bytes beyond which the process is killed, or 0 if that is
	// unknown. The member's first join is refused if the store cannot fit in them.
	MemoryWithSwap int64
	// VolumeSize, if not nil, returns the size of the volume of Dir, or 0 if that is unknown. It limits
	// the first join likewise.
	VolumeSize func() int64
	// InitialQuota, if not 0, replaces the default quota if this member is the first leader of a
	// cluster that was created empty.
	InitialQuota int64

	// CheckpointBytes is the log growth that triggers a checkpoint. The default is 256 MiB or an
	// eighth of Memory, whichever is less, but at least a quarter of the data size.
	CheckpointBytes int64
	// CheckpointEntries, if not 0, is the number of log entries that triggers a checkpoint. It
	// applies only while the data is smaller than 16 MiB.
	CheckpointEntries uint64
	// PaceBytes limits the write rate of a checkpoint, in bytes per second (default 64 MiB/s).
	PaceBytes int64

	// SegmentBytes is the size of the log's segments. The default is 64 MiB, or less below 2 GiB of
	// Memory, because a start reads whole segments.
	SegmentBytes int64
	// FlushBytes is how much unsynced log data is buffered before it is written (default 4 MiB).
	FlushBytes int
	// KeepBytes bounds the applied entries kept in memory for slow followers (default 16 MiB).
	KeepBytes int

	// MaxPending is how many commands may be pending before more are rejected (default 20,000).
	MaxPending     int
	RequestTimeout time.Duration // default 5 s + 2 election timeouts, as in etcd

	Logger  *slog.Logger
	Metrics Metrics
	Wall    func() time.Time // default time.Now

	// ConfirmInterval is how often an idle member advances [Node.CurrentAt]. The default and the
	// maximum are 5 s.
	ConfirmInterval time.Duration

	// ConnectedSince is passed to StepperConfig.ConnectedSince. Open sets it.
	ConnectedSince func(id uint64) (time.Duration, bool)
	// Waits is passed to StepperConfig.Waits. Open sets it.
	Waits func(id uint64) bool
	// clockSkew is passed to StepperConfig.ClockSkew. Open sets it.
	clockSkew func() time.Duration

	// Journal, if not nil, records who created each revision and when, and the periods in which
	// members were unresponsive.
	Journal *journal.Journal
	// SkipAuthor, if set, selects keys whose last author the journal need not keep. It is called
	// concurrently with the member's other work.
	SkipAuthor func(at *mvcc.Moment, key []byte) bool
	// Recorder, if not nil, keeps the member's history. The member opens and closes its Log.
	Recorder *Recorder
	// Answer handles requests that other members send with Node.Query. If it is nil, such requests
	// are rejected.
	Answer func(question []byte) []byte
}

// Metrics holds optional callbacks, which must be fast and safe for concurrent use.
type Metrics struct {
	// Tick is called by the loop at each raft tick.
	Tick     func(overload.State)
	LogSync  func(time.Duration)
	LogWrite func(d time.Duration, bytes int)
	// CheckpointSync is called for each sync of a checkpoint being written or received, and
	// CheckpointTaken for each checkpoint written.
	CheckpointSync  func(time.Duration)
	CheckpointTaken func(d time.Duration, bytes int64)
	// LongWork is called before each part of a checkpoint is encoded, and before a snapshot is sent.
	LongWork func()
	// Peers counts the traffic to and from other members.
	Peers transport.Metrics
	// PeerRoundTrip is called on the leader with the round-trip time of a heartbeat, including the
	// time spent in both members' loops.
	PeerRoundTrip func(peer uint64, d time.Duration)
}

func (c *Config) walConfig() wal.Config {
	return wal.Config{
		FS: c.FS, Dir: filepath.Join(c.Dir, datadir.Log), Logger: c.Logger, NoSync: c.NoSync, SegmentSize: c.SegmentBytes, FlushAt: c.FlushBytes,
		OnSync: c.Metrics.LogSync, OnWrite: c.Metrics.LogWrite, Now: c.Wall,
	}
}

func (c *Config) checkpointConfig() checkpoint.Config {
	return checkpoint.Config{FS: c.FS, Dir: filepath.Join(c.Dir, datadir.Checkpoints), Logger: c.Logger, OnSync: c.Metrics.CheckpointSync, Now: c.Wall}
}

func (c *Config) setDefaults() error {
	if c.Dir == "" {
		return errors.New("no data directory: set --data-dir")
	}
	c.FS = cmp.Or(c.FS, vfs.OS())
	c.Tick = cmp.Or(c.Tick, 100*time.Millisecond)
	c.ElectionTicks = cmp.Or(c.ElectionTicks, 10)
	if c.ElectionTicks < 2 {
		return fmt.Errorf("election timeout of %d ticks is too short: use at least 5 heartbeat intervals", c.ElectionTicks)
	}
	c.SegmentBytes = cmp.Or(c.SegmentBytes, c.logMemory()/4&^(1<<20-1))
	c.PaceBytes = cmp.Or(c.PaceBytes, 64<<20)
	c.HealthInterval = cmp.Or(c.HealthInterval, 5*time.Second)
	if c.Ask == nil {
		c.Ask = func(ctx context.Context, url string) ([]byte, error) { return transport.FetchInfo(ctx, url, c.Dial) }
	}
	if c.Introduce == nil {
		c.Introduce = func(ctx context.Context, url string, request []byte) ([]byte, error) {
			return transport.RequestJoin(ctx, url, c.InitialCluster[c.Name], request, c.Dial)
		}
	}
	c.MaxPending = cmp.Or(c.MaxPending, 20_000)
	c.RequestTimeout = cmp.Or(c.RequestTimeout, 5*time.Second+2*c.electionTimeout())
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.WaitsFor == nil {
		c.WaitsFor = func(string) {}
	}
	if c.ConfirmInterval <= 0 || c.ConfirmInterval > confirmInterval {
		c.ConfirmInterval = confirmInterval
	}
	if c.Wall == nil {
		c.Wall = time.Now
	}
	return nil
}

// joinConfig returns the part of c that package join needs.
func (c *Config) joinConfig() *join.Config {
	return &join.Config{
		Name: c.Name, Dir: c.Dir, FS: c.FS, InitialCluster: c.InitialCluster, Join: c.Join, JoinPeers: c.JoinPeers, Visitor: c.Visitor, SeekOnce: c.SeekOnce,
		WaitsFor: c.WaitsFor, Ask: c.Ask, Introduce: c.Introduce, PeerListeners: c.PeerListeners, Tokens: c.Tokens, Speaks: c.Machine.Speaks,
		JoinOthers: c.JoinOthers, JoinExpect: c.JoinExpect, RequestTimeout: c.RequestTimeout, Logger: c.Logger,
		MemoryWithSwap: c.MemoryWithSwap, VolumeSize: c.VolumeSize,
	}
}

func (c *Config) electionTimeout() time.Duration { return c.Tick * time.Duration(c.ElectionTicks) }
