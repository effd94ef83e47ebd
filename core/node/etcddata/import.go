// Package etcddata takes over the data directory of a stopped etcd, 3.5 or later: its database, and what its log has beyond that
// after a crash.
package etcddata

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/vfs"
)

// ErrNotEtcd is for a directory in which no etcd has run.
var ErrNotEtcd = errors.New("no data directory of etcd: give what its --data-dir is, which holds a directory named member")

// Import makes cfg.Dir the directory of a founding member of a new cluster with all that is in the data directory of a stopped
// etcd, 3.5 or later: its database, and what its log has beyond that after a crash. The revision goes on where it was. cfg
// is as for restore.Snapshot. Nothing is written to etcd's directory.
func Import(ctx context.Context, cfg restore.Config, dir string) (revision int64, err error) {
	if cfg.FS == nil {
		cfg.FS = vfs.OS()
	}
	file := filepath.Join(dir, "member", "snap", "db")
	if _, err := cfg.FS.Stat(file); errors.Is(err, os.ErrNotExist) {
		return 0, fmt.Errorf("%s: %w", dir, ErrNotEtcd)
	}
	lock, err := cfg.FS.Lock(file) // as etcd does
	if errors.Is(err, vfs.ErrLocked) {
		return 0, fmt.Errorf("%s is in use: stop etcd first", dir)
	}
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	view, err := etcdState(&cfg, dir, file)
	if err != nil {
		return 0, err
	}
	if _, _, _, err := membership.InitialMembers(cfg.InitialCluster, cfg.Token, cfg.Name); err != nil {
		return 0, err
	}
	// In the directory itself, which may be a volume of its own: what is around it need not have room.
	if err := restore.Begin(&cfg); err != nil {
		return 0, err
	}
	temp := filepath.Join(cfg.Dir, datadir.Importing)
	defer func() {
		if gone := cfg.FS.Remove(temp); !errors.Is(gone, os.ErrNotExist) {
			err = errors.Join(err, gone)
		}
	}()
	f, err := cfg.FS.OpenFile(temp, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, vfs.FilePerm)
	if err != nil {
		return 0, err
	}
	if err := errors.Join(snapshot.Write(f, view), f.Close()); err != nil {
		return 0, fmt.Errorf("write the state of %s: %w", dir, err)
	}
	return restore.Snapshot(ctx, cfg, temp, restore.Options{})
}

func etcdState(cfg *restore.Config, dir, file string) (*machine.View, error) {
	src, err := snapshot.Open(cfg.FS, file, true)
	if err != nil {
		return nil, err
	}
	defer src.Close() //nolint:errcheck // it was only read
	m, err := machine.Restore(cfg.Machine, src)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	entries, err := readEtcdLog(cfg.FS, filepath.Join(dir, "member", "wal"), m.Publish().Index)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if err := applyEtcd(m, e, time.Now()); err != nil {
			return nil, fmt.Errorf("entry %d of etcd's log: %w", e.GetIndex(), err)
		}
		m.EndEntry(e.GetIndex(), e.GetTerm())
	}
	return m.Publish(), nil
}

// applyEtcd carries out an entry of etcd's log. What was refused there is refused here.
func applyEtcd(m *machine.Machine, e *raftpb.Entry, now time.Time) error {
	r := &pb.InternalRaftRequest{}
	if e.GetType() != raftpb.EntryType_EntryNormal || len(e.GetData()) == 0 || proto.Unmarshal(e.GetData(), r) != nil {
		return nil // of the members, which are others now; what doesn't parse is of etcd 3.5's v2 store, which has only them
	}
	kind, request := etcdCommand(r)
	if request == nil {
		return nil
	}
	body, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	c := machine.Command{
		Kind: kind, ID: 1, Member: 1, User: r.GetHeader().GetUsername(), AuthRevision: r.GetHeader().GetAuthRevision(), Time: now.UnixNano(), Body: body,
	}
	if res := m.Apply(e.GetIndex(), e.GetTerm(), c.AppendTo(nil), false); machine.IsFatal(res.Err) {
		return res.Err
	}
	return nil
}

// etcdCommand is what an entry asks for; nil if it changes none of the data.
func etcdCommand(r *pb.InternalRaftRequest) (machine.Kind, proto.Message) {
	switch {
	case r.GetPut() != nil:
		return machine.Put, r.GetPut()
	case r.GetDeleteRange() != nil:
		return machine.DeleteRange, r.GetDeleteRange()
	case r.GetTxn() != nil:
		return machine.Txn, r.GetTxn()
	case r.GetCompaction() != nil:
		return machine.Compact, r.GetCompaction()
	case r.GetLeaseGrant() != nil:
		return machine.LeaseGrant, r.GetLeaseGrant()
	case r.GetLeaseRevoke() != nil:
		return machine.LeaseRevoke, r.GetLeaseRevoke()
	case r.GetAuthEnable() != nil, r.GetAuthDisable() != nil,
		r.GetAuthUserAdd() != nil, r.GetAuthUserDelete() != nil, r.GetAuthUserChangePassword() != nil, r.GetAuthUserGrantRole() != nil, r.GetAuthUserRevokeRole() != nil,
		r.GetAuthRoleAdd() != nil, r.GetAuthRoleDelete() != nil, r.GetAuthRoleGrantPermission() != nil, r.GetAuthRoleRevokePermission() != nil:
		return machine.AuthChange, r
	}
	return 0, nil
}
