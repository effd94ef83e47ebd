// Package join, which may change in any release, adds a member without data to its cluster. The
// member looks up its ID, verifies that no other host has used that ID, and requests to be added if
// no operator has added it.
//
// A joiner begins at index 0 with an empty log and no state; the leader sends it a checkpoint. The
// joiner needs only its identity, which it writes to the log's header before it takes part in raft.
// After a crash it therefore either restarts as the same member or has never been a member.
//
// The ID must be unused. A host that reused another host's ID would vote a second time with an
// empty log, and committed entries could be lost. One peer's member list cannot prove the ID
// unused, because a lagging peer may list members that were removed long ago. A joiner therefore
// queries its peers until the responders include at least one voter of every possible quorum; see
// countConfirmations.
//
// A member with Config.JoinPeers adds itself. With an empty directory it looks for the cluster,
// requests to be added (Seek), joins as a learner (LookUp), and requests promotion once it has
// caught up. With data it starts as usual. The same command line works for the first start, a
// restart, a start with a new disk, and a new machine that takes the name of a dead member.
//
// A joiner states its memory and its volume's size in its request or claim, which is refused if the
// store cannot fit; see CheckFit.
//
// All members may have the same JoinPeers. The first member in the list then bootstraps the cluster
// alone, once all the others respond that they have no data either. Every member must respond,
// because one that is down may have the cluster's data. Two members therefore never both bootstrap,
// and a member that lost its disk never creates a second cluster. If the list must stay the same
// while the cluster grows, JoinOthers names the members that may exist, and JoinExpect says how
// many do.
package join

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Config describes a member that has no data yet. See node.Config for the fields.
type Config struct {
	Name, Dir      string
	FS             vfs.FS
	InitialCluster map[string][]string
	Join           bool
	JoinPeers      []string
	JoinOthers     []string
	JoinExpect     int
	Visitor        string
	SeekOnce       bool
	WaitsFor       func(what string)
	Ask            func(ctx context.Context, peerURL string) ([]byte, error)
	Introduce      func(ctx context.Context, peerURL string, request []byte) ([]byte, error)
	PeerListeners  []net.Listener
	Tokens         transport.Tokens
	Speaks         machine.Level // highest supported feature level; 0 means machine.Latest
	MemoryWithSwap int64
	VolumeSize     func() int64 // may be nil
	RequestTimeout time.Duration
	Logger         *slog.Logger
}

// otherJoinPeers returns JoinPeers without this member's URLs.
func (c *Config) otherJoinPeers() []string {
	return slices.DeleteFunc(slices.Clone(c.JoinPeers), func(u string) bool { return slices.Contains(c.InitialCluster[c.Name], u) })
}

// OtherURLs returns the peer URLs of the other members, as given in the flags. They are sorted.
func (c *Config) OtherURLs() []string {
	urls := c.otherJoinPeers()
	for name, at := range c.InitialCluster {
		if name != c.Name {
			urls = append(urls, at...)
		}
	}
	slices.Sort(urls)
	return slices.Compact(urls)
}

// Errors that prevent a join.
var (
	ErrNotAdded    = errors.New("no member with these peer URLs has been added to the cluster: run 'member add' first, or correct --initial-cluster")
	ErrLostData    = errors.New("this member has already run, and its data directory is gone: check --data-dir and that its disk is mounted, or remove it from the cluster, move any remaining files aside and add it again")
	ErrOtherName   = errors.New("correct --name or --initial-cluster")
	ErrNoPeer      = errors.New("none of the peers in --initial-cluster responded")
	ErrTooFewPeers = errors.New("too few members responded to confirm that this member belongs to the cluster: start the other members")
	ErrTooOld      = errors.New("this release is too old to join the cluster: install the release that the other members run, or a later release")
	ErrTwoClusters = errors.New("the peers in --initial-cluster belong to different clusters")
)
