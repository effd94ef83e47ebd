// Package bootstrap bootstraps a new cluster, and detects a member that did so by mistake.
//
// A member may found a cluster alone, be joined by others, lose its disk and restart with its original command. Its
// flags then tell it to found a cluster again, and it knows no peer to ask. Two rules prevent a split brain:
//
//   - A lone founder creates its cluster id with the directory, and writes it to the log before it sends anything, so
//     the new cluster can't be mistaken for the old one. Several founders, which must agree on an id, compute it as
//     etcd does.
//   - The old cluster's members dial their missing peer several times a second, and a lone founder serves no client at
//     first (Time). When they reach the founder, it asks whether a member with its id has run among them. If so, it
//     stops and records the reason in its directory, so later starts fail too.
//
// A restored cluster is exempt, because it is founded on purpose while old members may still be up. Its directory has
// no datadir.Founder.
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
	"time"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/simbug"
)

// Time is how long a member that has just founded a cluster alone listens before
// it leads it: its peers of old look for it oftener.
const Time = 500 * time.Millisecond

// Founder is the part of a member that founded a cluster alone. Nil is any other.
type Founder struct {
	New bool // nothing was ever proposed
	cfg *join.Config
}

// Load refuses a directory of which was found out that it should not have been made.
func Load(cfg *join.Config) (*Founder, error) {
	why, err := datadir.ReadFile(cfg.FS, filepath.Join(cfg.Dir, datadir.Founder))
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, nil //nolint:nilnil // most have none
	case err != nil:
		return nil, fmt.Errorf("data directory: %w", err)
	case len(why) > 0:
		return nil, fmt.Errorf("%w: %s", join.ErrLostData, why)
	}
	return &Founder{cfg: cfg}, nil
}

// note makes the file say why, or nothing.
func (f *Founder) note(why string) error {
	if err := datadir.ReplaceFile(f.cfg.FS, f.cfg.Dir, datadir.Founder, []byte(why)); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return nil
}

// Alone notes that this member founds its cluster alone, and gives that an id which no other cluster has.
func Alone(cfg *join.Config) (f *Founder, clusterID uint64, _ error) {
	var b [8]byte
	_, _ = rand.Read(b[:]) // it never fails
	f = &Founder{cfg: cfg}
	return f, binary.BigEndian.Uint64(b[:]) | 1, f.note("")
}

// Sought is told that a member of another cluster, which is at urls, looks for this
// one, self of clusterID. It asks back and returns why this member has to stop, if it has.
func (f *Founder) Sought(ctx context.Context, self, clusterID uint64, urls []string) error {
	if simbug.On(simbug.FoundAgain) {
		return nil
	}
	if f == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, join.AskTime)
	defer cancel()
	for _, url := range urls {
		info, err := join.AskOne(ctx, f.cfg, url)
		if err != nil && !errors.Is(err, join.ErrTooOld) || info.ClusterID == clusterID || !info.HasRun(self) {
			continue
		}
		why := fmt.Sprintf("member %s (%q) belongs to cluster %s; here it founded another one, %s, by its first command, which is out of date; %s "+
			"(a new cluster on these peer URLs needs another --initial-cluster-token)",
			membership.FormatID(self), f.cfg.Name, membership.FormatID(info.ClusterID), membership.FormatID(clusterID), membership.ReplacementHint(info.Members, self, f.cfg.Name))
		return errors.Join(fmt.Errorf("%w: %s", join.ErrLostData, why), f.note(why))
	}
	return nil
}

// Begin makes a founding member: its first checkpoint holds the initial members, and its log starts right after it, at datadir.FirstPosition.
func Begin(ctx context.Context, cfg *join.Config, token string, state machine.Config, ckpts *checkpoint.Dir) (*machine.Machine, error) {
	members, self, _, err := membership.InitialMembers(cfg.InitialCluster, token, cfg.Name)
	if err != nil {
		return nil, err
	}
	if err := ranBefore(ctx, cfg, self); err != nil {
		return nil, err
	}
	// This member's flags are none of the state that all begin with: theirs may
	// differ. The first leader proposes its own.
	state.Settings = machine.Settings{}
	m, err := machine.New(state, members...)
	if err != nil {
		return nil, err
	}
	m.EndEntry(datadir.FirstPosition.Index, datadir.FirstPosition.Term)
	if err := snapshot.Save(ctx, ckpts, m.Publish(), nil); err != nil {
		return nil, fmt.Errorf("write the first checkpoint: %w", err)
	}
	return m, nil
}

// ranBefore refuses a first start, with an empty directory, of a member that the
// other founding members know to have run: it would vote a second time. When a
// cluster is founded nobody knows that, and most don't answer yet. Members of an older
// cluster that are still up know others by these URLs if it has another token.
func ranBefore(ctx context.Context, cfg *join.Config, self uint64) error {
	if len(cfg.InitialCluster) == 1 {
		return nil // see Founder
	}
	defer transport.TurnAway(cfg.PeerListeners)() // or they would wait for each other
	ctx, cancel := context.WithTimeout(ctx, join.AskTime)
	defer cancel()
	infos, _, err := join.AskPeers(ctx, cfg)
	if errors.Is(err, join.ErrTooOld) {
		return err
	}
	if simbug.On(simbug.OlderStops) {
		if _, _, err := join.FindSelf(cfg, infos); errors.Is(err, join.ErrTwoClusters) {
			return err
		}
	}
	// Otherwise that nobody answers is as it should be.
	if slices.ContainsFunc(infos, func(i join.Info) bool { return i.HasRun(self) }) {
		return fmt.Errorf("member %s (%q): %w", membership.FormatID(self), cfg.Name, join.ErrLostData)
	}
	return nil
}
