package node

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node/bootstrap"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/files/vfs"
)

// ErrNoMember means that no member has run in the directory.
var ErrNoMember = errors.New("not a member's data directory: specify the server's --data-dir, which defaults to <name>.muster")

// StoppedState returns the committed state in the directory of a stopped member. It writes nothing,
// so it works on a full disk, and leaves no file that the member's user could not read.
//
// Entries committed just before a crash may be missing if only other members knew of the commit. In
// a cluster with one voter, the whole log counts as committed.
func StoppedState(fs vfs.FS, dir string) (v *machine.View, err error) {
	lock, err := LockStopped(fs, dir)
	if err != nil {
		return nil, err
	}
	s, err := readStopped(fs, dir, false)
	return s.View, errors.Join(err, lock.Close())
}

// LockStopped locks the directory of a stopped member. It does not touch any other directory.
func LockStopped(fs vfs.FS, dir string) (io.Closer, error) {
	if _, err := fs.ReadDir(dir); errors.Is(err, os.ErrPermission) {
		return nil, fmt.Errorf("%w: run the command as the user that runs the member, for example with 'sudo -u muster'", err)
	}
	if !datadir.HasMember(fs, dir) {
		return nil, cmp.Or(datadir.CheckFinished(fs, dir), fmt.Errorf("%s: %w", dir, ErrNoMember))
	}
	return datadir.Acquire(fs, dir)
}

// Salvage is like StoppedState, but also applies the entries not known to be committed. The caller
// must hold the lock from LockStopped.
func Salvage(fs vfs.FS, dir string) (Stopped, error) {
	s, err := readStopped(fs, dir, true)
	if IsDamage(err) {
		err = fmt.Errorf("%w; without a quorum, keep this directory, and recover another member or restore a backup, "+
			"unless --rescue finds newer data here; see %s", err, Runbook)
	}
	return s, err
}

// Rescue is like Salvage, but returns what precedes any damage to the log. The ID is 0 if the whole log is lost.
func Rescue(fs vfs.FS, dir string) (s Stopped, err error) {
	m, rec, err := loadStopped(fs, dir)
	if m != nil && IsDamage(err) {
		s.Damage = err
		rec, err = wal.ReadIntact(wal.Config{FS: fs, Dir: filepath.Join(dir, datadir.Log)}, m.Publish().Index)
		if IsDamage(err) || errors.Is(err, wal.ErrNotExist) {
			rec, err = new(wal.Recovered), nil
		}
	}
	if err == nil {
		damage := s.Damage
		if s, err = replayStopped(dir, m, rec, true); errors.Is(err, ErrLogGap) {
			damage, err = err, nil
		}
		s.Damage = damage
	}

	if s.Damage != nil && s.View != nil && s.View.Index <= datadir.FirstPosition.Index && s.View.KV.Rev() <= 1 {
		err = s.Damage
	}
	if IsDamage(err) {
		err = fmt.Errorf("%w; no data can be rescued here: use another member or a backup; see %s", err, Runbook)
	}
	return s, err
}

// Stopped is the state in the directory of a stopped member.
type Stopped struct {
	View   *machine.View
	ID     uint64
	Last   wal.Position // last entry in the log
	Damage error        // what Rescue has skipped, or nil
}

// readStopped returns a stopped member's state after applying the committed entries of its log. If
// the parameter all is true, it applies the uncommitted entries too.
func readStopped(fs vfs.FS, dir string, all bool) (Stopped, error) {
	m, rec, err := loadStopped(fs, dir)
	if err != nil {
		return Stopped{}, err
	}
	return replayStopped(dir, m, rec, all)
}

func replayStopped(dir string, m *machine.Machine, rec *wal.Recovered, all bool) (_ Stopped, err error) {
	v := m.Publish()
	s := Stopped{View: v, ID: rec.Metadata.NodeID, Last: wal.Position{Index: v.Index, Term: v.Term}}
	if slices.Contains(v.RemovedMembers, s.ID) {
		return s, fmt.Errorf("%s: %w", dir, ErrRemoved)
	}
	if outdated, err := checkLog(rec, s.Last); err != nil || outdated {
		return s, err
	}
	entries := rec.Entries[v.Index-rec.Start.Index:]
	if n := len(entries); n > 0 {
		s.Last = wal.Position{Index: entries[n-1].GetIndex(), Term: entries[n-1].GetTerm()}
	}
	if !all && !isOnlyVoter(v, s.ID) {
		entries = slices.DeleteFunc(entries, func(e *raftpb.Entry) bool { return e.GetIndex() > rec.HardState.GetCommit() })
	}
	a := &Applier{Machine: m, Hub: nopHub{}, Self: s.ID, FirstID: math.MaxUint64, Publish: func(v *machine.View) { s.View = v }}
	_, _, err = a.Run(&replica.ApplyTask{Entries: entries})
	return s, err
}

// loadStopped reads the newest checkpoint and the log.
func loadStopped(fs vfs.FS, dir string) (*machine.Machine, *wal.Recovered, error) {
	cfg := Config{FS: fs, Dir: dir}
	if err := cmp.Or(datadir.CheckFinished(fs, dir), cfg.setDefaults()); err != nil {
		return nil, nil, err
	}
	if _, err := bootstrap.Load(cfg.joinConfig()); err != nil {
		return nil, nil, err
	}
	if names, _ := fs.ReadDir(filepath.Join(dir, datadir.Checkpoints)); len(names) == 0 {
		if rec, err := wal.Read(cfg.walConfig()); err == nil && rec.Start.Index > 0 {
			return nil, nil, fmt.Errorf("%s: %w", dir, ErrNoCheckpoint)
		}
		return nil, nil, fmt.Errorf("%s: %w", dir, ErrNoMember)
	}
	ckpts, err := checkpoint.OpenDir(cfg.checkpointConfig())
	if err != nil {
		return nil, nil, err
	}
	info, err := ckpts.Newest()
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", dir, err)
	}
	m, err := snapshot.Load(ckpts, cfg.Machine, info.Index)
	if err != nil {
		return nil, nil, err
	}

	wcfg := cfg.walConfig()
	wcfg.Checkpoint = info.Index
	rec, err := wal.Read(wcfg)
	if errors.Is(err, wal.ErrNotExist) {
		err = fmt.Errorf("%s: %w", dir, ErrNoLog)
	}
	return m, rec, err
}

// nopHub discards all notifications.
type nopHub struct{}

func (nopHub) Notify(int64, []mvcc.Event) {}
func (nopHub) Reset(int64)                {}
