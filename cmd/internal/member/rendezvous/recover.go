package rendezvous

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/files/vfs"
)

// A member with data of --recover-cluster does not start. The cluster is replaced in three steps,
// each of which can be repeated after a crash:
//
//  1. The chosen member, --recover-member, prepares a new data directory, and reports that. A wrong
//     name or an unusable directory therefore changes nothing.
//  2. Once all members take part, the others move their data aside, unless a recovery would lose
//     their newer writes. They later join the new cluster as empty members.
//  3. Once they all have, the old cluster cannot run again, whatever settings its members get. Only
//     then does the chosen member start the new one.
//
// The new cluster has another ID, so the flags have no further effect.

func (s *Settings) checkRecovery(cfg *server.Config) error {
	switch {
	case s.RecoverCluster == "" && s.RecoverMember == "" && s.RecoverFrom == "":
	case s.RecoverMember == "" || len(s.oldIDs()) == 0:
		return errors.New("a recovery needs both --recover-member and --recover-cluster, which is the old cluster's ID from 'muster ctl endpoint status -w fields'")
	case cfg.WALDir != "" || cfg.ForceNewCluster:
		return errors.New("--recover-cluster cannot be combined with --wal-dir or --force-new-cluster: remove one or the other")
	}
	return nil
}

// oldIDs returns the readings of --recover-cluster. Logs have IDs in hexadecimal, and ctl in decimal.
func (s *Settings) oldIDs() (ids []uint64) {
	for _, base := range []int{10, 16} {
		if id, err := strconv.ParseUint(s.RecoverCluster, base, 64); err == nil && id != 0 {
			ids = append(ids, id)
		}
	}
	return ids
}

func (s *Settings) isOld(id uint64) bool { return slices.Contains(s.oldIDs(), id) }

// readLog returns the ID of the cluster whose data is in dir, and the end of its log.
func readLog(dir string) (cluster uint64, last wal.Position, _ error) {
	log, err := wal.Read(wal.Config{FS: vfs.OS(), Dir: filepath.Join(dir, datadir.Log), Checkpoint: math.MaxUint64})
	if err != nil {
		return 0, last, err
	}
	last = log.Start
	if len(log.Entries) > 0 {
		e := log.Entries[len(log.Entries)-1]
		last = wal.Position{Term: e.GetTerm(), Index: e.GetIndex()}
	}
	return log.Metadata.ClusterID, last, nil
}

// beside returns the path of a directory that belongs to the replacement of the old cluster.
func (m *meeting) beside(what string) string {
	return filepath.Clean(m.cfg.DataDir) + "." + what + "-" + m.RecoverCluster
}

// recoverCluster returns once the member has no data of the old cluster, and may start.
func (m *meeting) recoverCluster(ctx context.Context) error {
	const what = "replacing the cluster"
	old := hasData(&m.cfg)
	if old && !m.isOld(m.cluster) {
		m.cfg.Logger.Info("ignoring --recover-cluster, because this member's data is not of that cluster", "cluster-id", membership.FormatID(m.cluster))
		return nil
	}
	fresh := cmp.Or(m.RecoverFrom, m.beside("recovered"))
	if m.cfg.Name != m.RecoverMember || !old && !datadir.HasMember(vfs.OS(), fresh) {
		return m.await(ctx, what, func() error { return m.giveWay(m.survey(ctx)) })
	}
	var quorum int
	if err := m.await(ctx, what, func() (err error) { quorum, err = m.prepare(ctx, fresh); return err }); err != nil {
		return err
	}
	m.replacing.Store(m.oldIDs()[0])
	defer m.replacing.Store(0)
	return m.await(ctx, what, func() error {
		if err := m.checkAlone(m.survey(ctx), quorum); err != nil {
			return fmt.Errorf("all members must start with --recover-cluster: %w", err)
		}
		if err := node.MarkReplacement(vfs.OS(), fresh); err != nil {
			return err
		}
		if err := m.moveAside(); err != nil {
			return err
		}
		m.cfg.Logger.Warn("starting a new cluster; the other members join it", "from", fresh)
		return rename(fresh, m.cfg.DataDir)
	})
}

// giveWay is the part of a member that was not chosen, or that has lost its data since.
func (m *meeting) giveWay(peers []peer) error {
	chosen := slices.IndexFunc(peers, func(p peer) bool { return m.isOld(p.Replacing) })
	replaced := slices.ContainsFunc(peers, func(p peer) bool { return p.Ready != 0 && !m.isOld(p.Ready) })
	if hasData(&m.cfg) {
		switch {
		case replaced:
		case chosen < 0:
			return fmt.Errorf("the member %s has not prepared the new cluster: check that it has data, and see its log", m.RecoverMember)
		case m.RecoverFrom == "" && cmp.Or(cmp.Compare(m.last.Term, peers[chosen].Term), cmp.Compare(m.last.Index, peers[chosen].Index)) > 0:
			return fmt.Errorf("this member has newer data than %s: choose %s for the recovery, and restart all members", m.RecoverMember, m.cfg.Name)
		default:
			if err := m.checkTakingPart(peers); err != nil {
				return fmt.Errorf("all members must start with --recover-cluster: %w", err)
			}
		}
		if err := m.moveAside(); err != nil {
			return err
		}
	}
	if chosen >= 0 && !replaced {
		return fmt.Errorf("the member %s has not started the new cluster: see its log", m.RecoverMember)
	}
	return nil
}

// checkTakingPart returns an error if the replacement could not finish, because a member is absent
// or lacks the flags. Until then, the old cluster can still be started again.
func (m *meeting) checkTakingPart(peers []peer) error {
	for _, p := range peers {
		if p.HasData && p.Index == 0 && p.Replacing == 0 {
			return fmt.Errorf("%s has data, and does not take part", hostOf(p.url))
		}
	}
	return m.checkPresent(peers, 1)
}

// prepare makes sure that a member can start from fresh. It returns the size of the old cluster's
// quorum, or 0 if the old data is gone or unreadable.
func (m *meeting) prepare(ctx context.Context, fresh string) (quorum int, _ error) {
	if hasData(&m.cfg) {
		v, err := salvage(m.cfg.DataDir)
		if err == nil {
			quorum = len(v.ConfState.GetVoters())/2 + 1
		}
		if m.RecoverFrom == "" {
			if err == nil {
				err = os.RemoveAll(fresh) // an abandoned attempt may have left older data
			}
			if err == nil {
				own := map[string][]string{m.cfg.Name: m.cfg.InitialAdvertisePeerURLs}
				_, err = restore.State(ctx, restore.Config{Dir: fresh, Name: m.cfg.Name, InitialCluster: own}, v,
					restore.Options{AdvanceRevision: true})
			}
			if err != nil {
				return 0, err
			}
		}
	}
	return quorum, m.complete(fresh)
}

// salvage returns the state in a stopped member's directory, with the writes that the lost members
// may have acknowledged.
func salvage(dir string) (*machine.View, error) {
	lock, err := node.LockStopped(vfs.OS(), dir)
	if err != nil {
		return nil, err
	}
	s, err := node.Salvage(vfs.OS(), dir)
	return s.View, errors.Join(err, lock.Close())
}

// complete checks the new data directory, and gives it the member's CA keys if it needs them.
func (m *meeting) complete(fresh string) error {
	again := fmt.Sprintf("run 'muster ctl snapshot restore' with a new --data-dir and --initial-advertise-peer-urls %s", m.cfg.InitialAdvertisePeerURLs[0])
	v, err := salvage(fresh)
	if err != nil {
		return fmt.Errorf("%w; %s", err, again)
	}
	if id, _, err := readLog(fresh); err != nil || m.isOld(id) {
		return cmp.Or(err, fmt.Errorf("%s has the old cluster's ID: %s, and with another --initial-cluster-token", fresh, again))
	}
	if len(v.Members) != 1 || !slices.Contains(v.Members[0].PeerURLs, m.cfg.InitialAdvertisePeerURLs[0]) {
		return fmt.Errorf("%s was not restored for this member alone: %s", fresh, again)
	}
	trust := v.Auth.Trust()
	if trust == nil && m.Enroll {
		return fmt.Errorf("%s is of a cluster without enrollment, which --join-enroll cannot add", fresh)
	}
	if trust == nil || keyring.Exists(keyring.Dir(fresh)) {
		return nil
	}
	own, err := keyring.Open(keyring.Dir(m.cfg.DataDir))
	if err != nil || keyring.Compare(new(own.Trust()), trust) == keyring.Unrelated {
		return fmt.Errorf("this member lacks the CA keys for %s: run %s",
			fresh, termescape.Command("muster ctl pki import FILE --data-dir %s", termescape.ShellWord(fresh)))
	}
	if server.RequiresClientCert(m.cfg.DataDir) {
		if err := server.InheritClientCertAuth(fresh); err != nil {
			return err
		}
	}
	_, err = keyring.Install(keyring.Dir(fresh), own.Export())
	return err
}

// moveAside renames the data directory, if there is one, to an unused name.
func (m *meeting) moveAside() error {
	if !exists(m.cfg.DataDir) {
		return nil
	}
	aside := m.beside("replaced")
	for n := 2; exists(aside); n++ {
		aside = m.beside("replaced") + "-" + strconv.Itoa(n)
	}
	m.cfg.Logger.Warn("moving the old cluster's data aside", "to", aside)
	return rename(m.cfg.DataDir, aside)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return vfs.OS().SyncDir(filepath.Dir(filepath.Clean(to)))
}
