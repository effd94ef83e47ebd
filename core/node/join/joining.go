// Package join brings a member without data into its cluster. The member finds out its id, makes sure that no other
// host has used that id, and asks to be added if no operator has added it.
//
// A joiner begins at index 0 with an empty log and no state; the leader sends it a checkpoint. It needs only its
// identity, which it writes into the log's header before it takes part in raft. After a crash it therefore either
// restarts as the same member or has never been one.
//
// The id must be unused. A host that took another host's id would vote a second time with an empty log, and committed
// entries could be lost. One member list proves little, because a lagging peer lists members that were removed long
// ago. A joiner therefore asks until no change can have been committed without the peers that answered; see vouchers.
//
// A member with Config.JoinPeers adds itself. With an empty directory it looks for the cluster, asks to be added
// (Seek), joins as a learner (LookUp), and asks for promotion once it has caught up. With data it starts as usual. The
// same command line serves the first start, a restart and a start with a new disk.
//
// All members may have the same list. The first member on it then founds the cluster alone, once all the others answer
// that they have no data either. Silence is not enough: the others may be down and hold the cluster's data. So two
// members never both found a cluster, and a member that lost its disk never founds a second one.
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
	"github.com/musterhq/muster/internal/vfs"
)

// Config is a member that has no data, as its flags describe it. The fields are those of node.Config.
type Config struct {
	Name, Dir      string
	FS             vfs.FS
	InitialCluster map[string][]string
	Join           bool
	JoinPeers      []string
	Visitor        string
	SeekOnce       bool
	WaitsFor       func(what string)
	Ask            func(ctx context.Context, peerURL string) ([]byte, error)
	Introduce      func(ctx context.Context, peerURL string, request []byte) ([]byte, error)
	PeerListeners  []net.Listener
	Tokens         transport.Tokens
	Speaks         machine.Level // the newest feature level that this release speaks, machine.Latest if 0
	RequestTimeout time.Duration
	Logger         *slog.Logger
}

// others are those of JoinPeers that aren't this member.
func (c *Config) others() []string {
	return slices.DeleteFunc(slices.Clone(c.JoinPeers), func(u string) bool { return slices.Contains(c.InitialCluster[c.Name], u) })
}

// OtherURLs are those that the flags give for other members.
func (c *Config) OtherURLs() []string {
	urls := c.others()
	for name, at := range c.InitialCluster {
		if name != c.Name {
			urls = append(urls, at...)
		}
	}
	slices.Sort(urls)
	return slices.Compact(urls)
}

// Refusals of a join.
var (
	ErrNotAdded    = errors.New("no member with this one's peer URLs has been added to the cluster: run 'member add' first, or correct --initial-cluster")
	ErrLostData    = errors.New("this member has already run, and its data directory is gone: remove it from the cluster, delete what is left and add it again")
	ErrOtherName   = errors.New("correct --name or --initial-cluster")
	ErrNoPeer      = errors.New("none of the peers in --initial-cluster could be asked about the cluster")
	ErrTooFewPeers = errors.New("too few members could be asked whether this one still belongs to the cluster: start the others")
	ErrTooOld      = errors.New("this release is too old to join the cluster: install the one that its members run, or a later one")
	ErrTwoClusters = errors.New("the peers in --initial-cluster belong to different clusters")
)
