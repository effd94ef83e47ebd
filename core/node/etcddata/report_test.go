package etcddata_test

import (
	"bytes"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/etcddata"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
)

// etcdDisk holds a database at index 2 with 4 keys, a .snap file, and a log from index 3.
func etcdDisk(t *testing.T, snap []byte, requests ...[]byte) vfs.FS {
	t.Helper()
	disk := vfs.NewMem()
	for _, dir := range []string{"/etcd", "/etcd/member", "/etcd/member/snap", "/etcd/member/wal"} {
		if err := vfs.EnsureDir(disk, dir); err != nil {
			t.Fatal(err)
		}
	}
	var entries []*raftpb.Entry
	for i, r := range requests {
		entries = append(entries, &raftpb.Entry{Index: new(uint64(i + 3)), Term: proto.Uint64(1), Data: r})
	}
	// Without its bucket "muster", the database has no settings, like etcd's.
	db := bytes.ReplaceAll(nodetest.Snapshot(t), []byte("muster"), []byte("unused"))
	nodetest.WriteFile(t, disk, "/etcd/member/snap/db", db)
	nodetest.WriteFile(t, disk, "/etcd/member/snap/1-2.snap", snap)
	nodetest.WriteFile(t, disk, "/etcd/member/wal/0-0.wal", logOf(t, entries))
	return disk
}

func memberOn(disk vfs.FS) restore.Config {
	return restore.Config{
		FS: disk, Dir: "/data", Name: "m", SegmentBytes: 1 << 14,
		InitialCluster: map[string][]string{"m": {"http://m:1"}},
	}
}

// importLog imports the result of etcdDisk, whose v2 store has the given keys; see v2Snapshot.
func importLog(t *testing.T, v2Keys string, requests ...[]byte) (etcddata.Report, *machine.View) {
	t.Helper()
	disk := etcdDisk(t, v2Snapshot(t, v2Keys), requests...)
	report, err := etcddata.Import(t.Context(), memberOn(disk), "/etcd", etcddata.Options{})
	if err != nil {
		t.Fatal(err)
	}
	view, err := node.StoppedState(disk, "/data")
	if err != nil {
		t.Fatal(err)
	}
	return report, view
}

func TestImportHashesThePasswordsInTheLogOfEtcd34(t *testing.T) {
	_, view := importLog(t, "",
		marshal(t, &pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "a", Password: "old"}}),
		marshal(t, &pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "b", Password: "old"}}),
		marshal(t, &pb.InternalRaftRequest{
			AuthUserChangePassword: &pb.AuthUserChangePasswordRequest{Name: "b", Password: "new"},
		}))
	for name, password := range map[string]string{"a": "old", "b": "new"} {
		if err := bcrypt.CompareHashAndPassword(view.Auth.User(name).GetPassword(), []byte(password)); err != nil {
			t.Errorf("user %s: %v", name, err)
		}
	}
}

func TestImportSkipsTheWritesThatAnAlarmRejected(t *testing.T) {
	alarm := func(action pb.AlarmRequest_AlarmAction) []byte {
		request := &pb.AlarmRequest{Action: action, MemberID: 1, Alarm: pb.AlarmType_NOSPACE}
		return marshal(t, &pb.InternalRaftRequest{Alarm: request})
	}
	raise, disarm := alarm(pb.AlarmRequest_ACTIVATE), alarm(pb.AlarmRequest_DEACTIVATE)
	put := marshal(t, &pb.InternalRaftRequest{Put: &pb.PutRequest{Key: []byte("new")}})

	if r, view := importLog(t, "", raise, put); r.Keys != 4 || fmt.Sprint(r.Alarms, view.Alarms) != "[NOSPACE] []" {
		t.Errorf("during the alarm: %+v, with the alarms %v", r, view.Alarms)
	}
	if r, _ := importLog(t, "", raise, disarm, put); r.Keys != 5 || len(r.Alarms) != 0 {
		t.Errorf("after the alarm: %+v", r)
	}
}

func TestImportAppliesATransactionAboveTheDefaultLimit(t *testing.T) {
	txn := &pb.TxnRequest{}
	for i := range 200 {
		put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: fmt.Append(nil, i)}}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: put})
	}
	r, view := importLog(t, "", marshal(t, &pb.InternalRaftRequest{Txn: txn}))
	if r.Keys != 204 || view.Settings != machine.DefaultSettings() {
		t.Errorf("got %d keys and %+v; want 204 and the default settings", r.Keys, view.Settings)
	}
}

func TestImportNeedsNoLoginForAnEmptyLease(t *testing.T) {
	root := &pb.RequestHeader{Username: "root", AuthRevision: 100}
	var log [][]byte
	for _, r := range []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "root", Password: "secret"}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}},
		{AuthEnable: &pb.AuthEnableRequest{}},
		{LeaseGrant: &pb.LeaseGrantRequest{ID: 101, TTL: 60}},
		{LeaseGrant: &pb.LeaseGrantRequest{ID: 102, TTL: 60}, Header: root},
		{Put: &pb.PutRequest{Key: []byte("leased"), Lease: 101}, Header: root},
		{LeaseRevoke: &pb.LeaseRevokeRequest{ID: 101}},
		{LeaseRevoke: &pb.LeaseRevokeRequest{ID: 102}},
	} {
		log = append(log, marshal(t, r))
	}

	r, view := importLog(t, "", log...)
	if _, kept := view.Leases.Lookup(102); kept || r.Keys != 5 || !view.Auth.Enabled {
		t.Errorf("got %d keys, and the empty lease is kept: %t; want 5 and false", r.Keys, kept)
	}
}
