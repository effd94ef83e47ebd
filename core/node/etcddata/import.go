// Package etcddata imports the data directory of a stopped etcd 3.5 or later: its database, plus
// any newer entries in its WAL. The database alone lacks the last writes before a crash. The
// package has its own WAL reader, because etcd's depends on its whole server module.
package etcddata

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
)

// ErrNotEtcd means that the directory is not an etcd data directory.
var ErrNotEtcd = errors.New("not an etcd data directory: specify etcd's --data-dir, which contains a directory named member")

// Import initializes cfg.Dir for an initial member of a new cluster. It reads the data from dir,
// the data directory of a stopped etcd, and does not modify that directory. The store keeps etcd's
// revision, which Import returns. The cfg argument has the same meaning as for restore.Snapshot.
func Import(ctx context.Context, cfg restore.Config, dir string) (revision int64, err error) {
	cfg.FS = cmp.Or(cfg.FS, vfs.OS())
	file := filepath.Join(dir, "member", "snap", "db")
	if _, err := cfg.FS.Stat(file); errors.Is(err, os.ErrNotExist) {
		return 0, fmt.Errorf("%s: %w", dir, ErrNotEtcd)
	}
	lock, err := cfg.FS.Lock(file) // a running etcd holds this lock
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
	return restore.State(ctx, cfg, view, restore.Options{})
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
		if err := applyEtcd(m, e); err != nil {
			return nil, fmt.Errorf("entry %d of etcd's log: %w", e.GetIndex(), err)
		}
		m.EndEntry(e.GetIndex(), e.GetTerm())
	}
	return m.Publish(), nil
}

// applyEtcd applies an entry of etcd's WAL. Requests that etcd rejected are rejected here too. The
// command has no time, which is how a member recognizes etcd's data; see node.Member.FromEtcd.
func applyEtcd(m *machine.Machine, e *raftpb.Entry) error {
	r := &pb.InternalRaftRequest{}
	if e.GetType() != raftpb.EntryType_EntryNormal || len(e.GetData()) == 0 || proto.Unmarshal(e.GetData(), r) != nil {
		// Skip membership entries, since the new cluster has its own members. Also skip entries
		// that do not parse. They belong to the v2 store of etcd 3.5, which holds only membership
		// data.
		return nil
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
		Kind: kind, ID: 1, Member: 1, Body: body,
		User: r.GetHeader().GetUsername(), AuthRevision: r.GetHeader().GetAuthRevision(),
	}
	if res := m.Apply(e.GetIndex(), e.GetTerm(), c.AppendTo(nil), false); machine.IsFatal(res.Err) {
		return res.Err
	}
	return nil
}

// etcdCommand returns the command for an etcd request, or a nil message if it changes no data.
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
