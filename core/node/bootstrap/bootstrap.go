// Package bootstrap, which may change in any release, bootstraps a new cluster, and detects a
// member that did so by mistake.
//
// A member may bootstrap a cluster alone, be joined by others, lose its disk and restart with its
// original flags. It then bootstraps again, because its flags list no peer that it could query. Two
// rules prevent a split brain:
//
//   - A member that bootstraps alone generates a random cluster ID and writes it to the log before
//     it sends anything, so the new cluster cannot be mistaken for the old one. If there are
//     several initial members, they must agree on the ID, so they compute it as etcd does.
//   - The old cluster's members dial their missing peer several times a second, and the lone member
//     serves no client during GracePeriod. When one of them connects, the lone member queries
//     whether its own ID has already run in the old cluster. If so, it stops and records the reason
//     in its directory, so later starts fail too.
//
// A restored cluster is exempt, because it is created deliberately while old members may still be
// up. Its directory has no datadir.Bootstrap file, and it only waits while they have a quorum.
package bootstrap

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/base/termescape"
)

// GracePeriod is how long a member waits before its first election, after it has bootstrapped a
// cluster alone. If the member used to belong to another cluster, its former peers are still trying
// to connect. They retry more often than once per GracePeriod, so they reach the member before the
// election.
const GracePeriod = 500 * time.Millisecond

// A Guard detects that a member has bootstrapped a new single-member cluster although it belongs to
// an existing cluster. Members that did not bootstrap alone have a nil Guard.
type Guard struct {
	New bool // whether the log was empty at startup
	cfg *join.Config
}

// Load returns the Guard of a data directory, or nil if it has none. It returns an error if an
// earlier run recorded that the directory's cluster was bootstrapped by mistake.
func Load(cfg *join.Config) (*Guard, error) {
	reason, err := datadir.ReadFile(cfg.FS, filepath.Join(cfg.Dir, datadir.Bootstrap))
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, nil //nolint:nilnil // most have none
	case err != nil:
		return nil, fmt.Errorf("data directory: %w", err)
	case len(reason) > 0:
		return nil, fmt.Errorf("%w: %s", join.ErrLostData, reason)
	}
	return &Guard{cfg: cfg}, nil
}

// record writes reason to the marker file datadir.Bootstrap. An empty reason means that the
// bootstrap has not been found to be a mistake.
func (f *Guard) record(reason string) error {
	if err := datadir.ReplaceFile(f.cfg.FS, f.cfg.Dir, datadir.Bootstrap, []byte(reason)); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return nil
}

// Alone records that this member is bootstrapping a single-member cluster, and returns a random
// cluster ID.
func Alone(cfg *join.Config) (f *Guard, clusterID uint64, _ error) {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	f = &Guard{cfg: cfg}
	return f, binary.BigEndian.Uint64(b[:]) | 1, f.record("")
}

// CheckForeignPeer is called when a member of another cluster tries to connect to this member. It
// queries that peer at urls. If this member's ID has already been in use in the peer's cluster, it
// returns an error, and this member must stop. The parameters self and clusterID are the IDs of
// this member and of its own cluster.
func (f *Guard) CheckForeignPeer(ctx context.Context, self, clusterID uint64, urls []string) error {
	if simbug.On(simbug.FoundAgain) {
		return nil
	}
	if f == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, join.ProbeTimeout)
	defer cancel()
	for _, url := range urls {
		info, err := join.Fetch(ctx, f.cfg, url)
		if err != nil && !errors.Is(err, join.ErrTooOld) || info.ClusterID == clusterID || !info.HasRun(self) {
			continue
		}
		reason := fmt.Sprintf("member %s (%q) already belongs to cluster %s, but was started with outdated flags that bootstrapped a second cluster, %s, in this directory; %s "+
			"(to create a new cluster on these peer URLs, use a different --initial-cluster-token)",
			membership.FormatID(self), f.cfg.Name, membership.FormatID(info.ClusterID), membership.FormatID(clusterID), membership.ReplacementHint(info.Members, self, f.cfg.Name))
		return errors.Join(fmt.Errorf("%w: %s", join.ErrLostData, reason), f.record(reason))
	}
	return nil
}

// Begin writes an initial member's first checkpoint, which holds the initial membership.
func Begin(ctx context.Context, cfg *join.Config, token string, state machine.Config, ckpts *checkpoint.Dir) (*machine.Machine, error) {
	members, self, _, err := membership.InitialMembers(cfg.InitialCluster, token, cfg.Name)
	if err != nil {
		return nil, err
	}
	if err := checkNeverRan(ctx, cfg, self); err != nil {
		return nil, err
	}
	// The initial state must be identical on all members, but their flags may differ, so leave the
	// settings empty. The first leader later proposes its own settings.
	state.Settings = machine.Settings{}
	m, err := machine.New(state, members...)
	if err != nil {
		return nil, err
	}
	m.EndEntry(datadir.FirstPosition.Index, datadir.FirstPosition.Term)
	if err := datadir.ReplaceFile(cfg.FS, cfg.Dir, datadir.Bootstrapping, nil); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	if err := snapshot.Save(ctx, ckpts, m.Publish(), nil); err != nil {
		return nil, fmt.Errorf("cannot write the first checkpoint: %w", err)
	}
	return m, nil
}

// Unfinished reports whether Begin has run without Finish, so that the member has acknowledged nothing.
func Unfinished(cfg *join.Config) bool {
	_, err := cfg.FS.Stat(filepath.Join(cfg.Dir, datadir.Bootstrapping))
	return err == nil
}

// Finish records that the member has a log. It must be called before the member writes to that log.
func Finish(cfg *join.Config) error {
	if !Unfinished(cfg) {
		return nil
	}
	if err := cfg.FS.Remove(filepath.Join(cfg.Dir, datadir.Bootstrapping)); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return cfg.FS.SyncDir(cfg.Dir)
}

// checkNeverRan returns an error if another initial member reports that this member has run before.
// Such a member has lost its data, including its record of votes, so it could vote twice in one
// term.
//
// When a cluster really is new, no peer makes such a report, and most peers do not respond yet. An
// older cluster with another token does not interfere, because it has different member IDs for the
// same URLs.
func checkNeverRan(ctx context.Context, cfg *join.Config, self uint64) error {
	if len(cfg.InitialCluster) == 1 {
		return nil // a Guard protects a single-member cluster instead
	}
	// Reject incoming peer connections during the probe. Otherwise peers that are also starting
	// would wait for a reply from this member.
	defer transport.RejectConns(cfg.PeerListeners)()
	ctx, cancel := context.WithTimeout(ctx, join.ProbeTimeout)
	defer cancel()
	infos, _, err := join.FetchPeers(ctx, cfg)
	if errors.Is(err, join.ErrTooOld) {
		return err
	}
	if simbug.On(simbug.OlderStops) {
		if _, _, err := join.FindSelf(cfg, infos); errors.Is(err, join.ErrTwoClusters) {
			return err
		}
	}
	// Fail only if a peer reports an earlier run. Peers that did not respond are ignored, because
	// they may not have started yet.
	if slices.ContainsFunc(infos, func(i join.Info) bool { return i.HasRun(self) }) {
		return fmt.Errorf("member %s (%q): %w", membership.FormatID(self), cfg.Name, join.ErrLostData)
	}
	return checkNoSuccessor(cfg, infos)
}

// checkNoSuccessor returns an error if an initial member has been recovered or restored without this one.
// The others would otherwise form an empty cluster beside it.
func checkNoSuccessor(cfg *join.Config, infos []join.Info) error {
	own := cfg.InitialCluster[cfg.Name]
	isSelf := func(m membership.Member) bool { return slices.Contains(m.PeerURLs, own[0]) }
	for _, info := range infos {
		if info.Restored && !slices.ContainsFunc(info.Members, isSelf) {
			urls := "--peer-urls=" + termescape.ShellWord(strings.Join(own, ","))
			args := termescape.WithFlags(termescape.ShellArgs(cfg.Name), urls, "--learner")
			add := termescape.Command("muster ctl member add %s", args)
			return fmt.Errorf("the peer at %s belongs to a restored or recovered cluster: to join it, run "+
				"%s, start this member with the settings that this prints, and run 'muster ctl member promote ID'; "+
				"to create an empty cluster instead, stop that peer first", info.At, add)
		}
	}
	return nil
}
