// Package etcddata, which may change in any release, imports the data directory of a stopped etcd
// 3.4 or later: its database, plus any newer entries in its WAL. The database alone lacks the last
// writes before a crash. The package has its own WAL reader, because etcd's depends on its whole
// server module.
//
// The keys of etcd's v2 store join the v3 keys, in the form that package v2http serves. An import
// fails before it writes anything if they would mix with v3 keys or lose their protection.
package etcddata

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
)

// ErrNotEtcd means that the directory is not an etcd data directory.
var ErrNotEtcd = errors.New("not an etcd data directory: specify etcd's --data-dir, which contains a directory named member")

// A Report accounts for the source of an import.
type Report struct {
	Revision                   int64
	Keys, Leases, Users, Roles int // of the v3 API
	AuthEnabled                bool
	V2                         V2
	Alarms                     []string // the sorted types of etcd's alarms, which are not imported
}

// Options selects what to import.
type Options struct {
	SkipV2 bool // leave etcd's v2 data behind
}

// Import initializes cfg.Dir for an initial member of a new cluster. It reads the data from dir,
// the data directory of a stopped etcd, and does not modify that directory. The store keeps etcd's
// revisions, and v2 keys get later ones. The cfg argument is the same as for restore.Snapshot.
func Import(ctx context.Context, cfg restore.Config, dir string, opts Options) (_ Report, err error) {
	cfg.FS = cmp.Or(cfg.FS, vfs.OS())
	if info, err := cfg.FS.Stat(dir); err == nil && !info.IsDir {
		return Report{}, fmt.Errorf("%s: %w; for a snapshot file, which holds no v2 keys, "+
			"use 'muster ctl snapshot restore'", dir, ErrNotEtcd)
	}
	file := filepath.Join(dir, "member", "snap", "db")
	if _, err := cfg.FS.Stat(file); errors.Is(err, os.ErrNotExist) {
		return Report{}, fmt.Errorf("%s: %w", dir, ErrNotEtcd)
	}
	lock, err := cfg.FS.Lock(file) // a running etcd holds this lock
	if errors.Is(err, vfs.ErrLocked) {
		return Report{}, fmt.Errorf("%s is in use: stop etcd first", dir)
	}
	if err != nil {
		return Report{}, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	p, err := replayEtcd(&cfg, dir, file)
	if err != nil {
		return Report{}, err
	}

	view := p.view()
	r := Report{
		Keys: int(view.KV.Keys()), Leases: view.Leases.Len(),
		Users: len(view.Auth.Users()), Roles: len(view.Auth.Roles()), AuthEnabled: view.Auth.Enabled,
	}
	for _, t := range []pb.AlarmType{pb.AlarmType_CORRUPT, pb.AlarmType_NOSPACE} {
		if view.HasAlarm(t) {
			r.Alarms = append(r.Alarms, t.String())
		}
	}
	if view.ClusterVersion < "3.6" { // later versions do not start with v2 keys
		if r.V2, err = carryV2(p.m, &cfg, dir, opts); err != nil {
			return Report{}, err
		}
	}
	r.Revision, err = restore.State(ctx, cfg, p.view(), restore.Options{})
	return r, err
}

// replayEtcd loads etcd's database, and applies the newer entries of its log.
func replayEtcd(cfg *restore.Config, dir, file string) (*replayer, error) {
	src, err := snapshot.Open(cfg.FS, file, true)
	if err != nil {
		return nil, err
	}
	defer src.Close() //nolint:errcheck // it was only read

	// The requests in the log have passed etcd's limits, which may be higher than Muster's.
	unlimited := cfg.Machine
	unlimited.Settings.Quota, unlimited.Settings.MaxTxnOps = 1<<50, math.MaxInt32
	m, err := machine.Restore(unlimited, src)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	entries, err := readEtcdLog(cfg.FS, filepath.Join(dir, "member", "wal"), m.Publish().Index)
	if err != nil {
		return nil, err
	}

	p := &replayer{m: m, alarms: slices.Clone(m.Publish().Alarms)}
	for _, e := range entries {
		if err := p.apply(e); err != nil {
			return nil, fmt.Errorf("entry %d of etcd's log: %w", e.GetIndex(), err)
		}
		m.EndEntry(e.GetIndex(), e.GetTerm())
	}
	return p, nil
}

// view returns the state to restore.
func (p *replayer) view() *machine.View {
	view := *p.m.Publish()
	view.Alarms = p.alarms
	if view.Settings.MaxTxnOps == math.MaxInt32 { // otherwise the data has Muster's earlier settings
		defaults := machine.DefaultSettings()
		view.Settings.Quota, view.Settings.MaxTxnOps = defaults.Quota, defaults.MaxTxnOps
	}
	return &view
}

// A replayer applies etcd's WAL to a machine. etcd 3.4 does not advance its database's index for
// rejected requests, so there can be entries to apply even after a clean stop.
type replayer struct {
	m      *machine.Machine
	alarms []machine.RaisedAlarm // etcd's; the machine clears NOSPACE by itself
}

// apply applies an entry of etcd's WAL. Requests that etcd rejected are rejected here too. The
// command has no time, which is how a member recognizes etcd's data; see node.Member.FromEtcd.
func (p *replayer) apply(e *raftpb.Entry) error {
	r := &pb.InternalRaftRequest{}
	if e.GetType() != raftpb.EntryType_EntryNormal || len(e.GetData()) == 0 || proto.Unmarshal(e.GetData(), r) != nil {
		// Skip membership entries, since the new cluster has its own members. Also skip entries
		// that do not parse. They belong to the v2 store.
		return nil
	}
	kind, request := etcdCommand(r)
	if request == nil || p.lacksSpace(r) {
		return nil
	}
	if a := r.GetAlarm(); a.GetAction() != pb.AlarmRequest_GET {
		alarm := machine.RaisedAlarm{Member: a.MemberID, Type: a.Alarm}
		p.alarms = slices.DeleteFunc(p.alarms, func(b machine.RaisedAlarm) bool { return b == alarm })
		if a.Action == pb.AlarmRequest_ACTIVATE {
			p.alarms = append(p.alarms, alarm)
		}
	}
	if err := hashPassword(r); err != nil {
		return err
	}

	body, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	c := machine.Command{
		Kind: kind, ID: 1, Member: 1, Body: body,
		User: r.GetHeader().GetUsername(), AuthRevision: r.GetHeader().GetAuthRevision(),
	}
	if kind == machine.LeaseGrant || kind == machine.LeaseRevoke {
		// etcd checks only the permissions for a lease's keys, so an empty lease needs no login.
		if v := p.m.Publish(); len(v.Leases.Keys(r.GetLeaseRevoke().GetID())) == 0 {
			c.User, c.AuthRevision = "root", v.Auth.Revision
		}
	}
	if res := p.m.Apply(e.GetIndex(), e.GetTerm(), c.AppendTo(nil), false); machine.IsFatal(res.Err) {
		return res.Err
	}
	return nil
}

// lacksSpace reports whether etcd rejected r because of a NOSPACE alarm.
func (p *replayer) lacksSpace(r *pb.InternalRaftRequest) bool {
	if !slices.ContainsFunc(p.alarms, func(a machine.RaisedAlarm) bool { return a.Type == pb.AlarmType_NOSPACE }) {
		return false
	}
	ops := slices.Concat(r.GetTxn().GetSuccess(), r.GetTxn().GetFailure())
	return r.GetPut() != nil || r.GetLeaseGrant() != nil ||
		slices.ContainsFunc(ops, func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil })
}

// hashPassword replaces a plaintext password, as etcd 3.4 logs it, with its hash.
func hashPassword(r *pb.InternalRaftRequest) error {
	plain := cmp.Or(r.GetAuthUserAdd().GetPassword(), r.GetAuthUserChangePassword().GetPassword())
	if plain == "" {
		return nil
	}
	const maxLen = 72 // bcrypt ignores the rest
	hash, err := bcrypt.GenerateFromPassword([]byte(plain[:min(len(plain), maxLen)]), bcrypt.DefaultCost)
	if err != nil {
		return err
	}

	encoded := base64.StdEncoding.EncodeToString(hash)
	if add := r.GetAuthUserAdd(); add != nil {
		add.Password, add.HashedPassword = "", encoded
	} else {
		r.AuthUserChangePassword.Password, r.AuthUserChangePassword.HashedPassword = "", encoded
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
	case r.GetAlarm() != nil:
		return machine.Alarm, r.GetAlarm()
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
