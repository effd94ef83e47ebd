package etcddata_test

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"reflect"
	"strconv"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/etcddata"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/files/vfs"
)

// importLog imports a database at index 2 with 4 keys, a .snap file, and a log from index 3.
func importLog(t *testing.T, snap []byte, requests ...[]byte) (etcddata.Report, *machine.View) {
	t.Helper()
	disk := vfs.NewMem()
	for _, dir := range []string{"/etcd", "/etcd/member", "/etcd/member/snap", "/etcd/member/wal"} {
		if err := vfs.EnsureDir(disk, dir); err != nil {
			t.Fatal(err)
		}
	}
	var entries []*raftpb.Entry
	for i, r := range requests {
		entries = append(entries, &raftpb.Entry{Index: proto.Uint64(uint64(i + 3)), Term: proto.Uint64(1), Data: r})
	}
	// Without its bucket "muster", the database has no settings, like etcd's.
	db := bytes.ReplaceAll(nodetest.Snapshot(t), []byte("muster"), []byte("unused"))
	nodetest.WriteFile(t, disk, "/etcd/member/snap/db", db)
	nodetest.WriteFile(t, disk, "/etcd/member/snap/1-2.snap", snap)
	nodetest.WriteFile(t, disk, "/etcd/member/wal/0-0.wal", logOf(t, entries))

	report, err := etcddata.Import(t.Context(), restore.Config{
		FS: disk, Dir: "/data", Name: "m", SegmentBytes: 1 << 14,
		InitialCluster: map[string][]string{"m": {"http://m:1"}},
	}, "/etcd")
	if err != nil {
		t.Fatal(err)
	}
	view, err := node.StoppedState(disk, "/data")
	if err != nil {
		t.Fatal(err)
	}
	return report, view
}

// v2Request encodes a request that is written as "METHOD PATH FIELD=VALUE...".
func v2Request(text string) []byte {
	fields := map[string]protowire.Number{
		"value": 4, "dir": 5, "prevValue": 6, "prevIndex": 7, "prevExist": 8,
		"expires": 9, "recursive": 12, "time": 15, "refresh": 17,
	}
	words := strings.Fields(text)
	b := pbwire.AppendBytes(pbwire.AppendBytes(nil, 2, []byte(words[0])), 3, []byte(words[1]))
	for _, word := range words[2:] {
		name, value, _ := strings.Cut(word, "=")
		if n, err := strconv.ParseUint(value, 10, 64); err == nil {
			b = protowire.AppendVarint(protowire.AppendTag(b, fields[name], protowire.VarintType), n)
		} else {
			b = pbwire.AppendBytes(b, fields[name], []byte(value))
		}
	}
	return b
}

func TestImportReportsTheV2KeysThatStillExist(t *testing.T) {
	data := marshal(t, &raftpb.Snapshot{
		Metadata: &raftpb.SnapshotMetadata{Index: proto.Uint64(2)},
		Data: []byte(`{"CurrentIndex": 7, "Root": {"Children": {"1": {"Children": {
			"a": {"Children": {"k": {"Value": "x", "ModifiedIndex": 7}}}}}}}}`),
	})
	sum := crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli))
	snap := pbwire.AppendBytes(pbwire.AppendInt(nil, 1, uint64(sum)), 2, data)

	none, same := etcddata.V2{}, etcddata.V2{Keys: 1, Top: []string{"/a"}}
	for _, c := range []struct {
		log  string
		want etcddata.V2
	}{
		{"PUT /0/version; QGET /1/b; PUT /1/empty dir=1; PUT /2/users/ dir=1", same},
		{"PUT /1/b/_c/d; POST /1/b", etcddata.V2{Keys: 3, Top: []string{"/a", "/b"}, Hidden: []string{"/b/_c"}}},
		{"DELETE /1/a/k; PUT /2/users/u; PUT /2/roles/r", etcddata.V2{Users: 1, Roles: 1}},
		{"DELETE /1/a recursive=1", none},
		{"DELETE /1/a/k; PUT /1/a/k prevExist=0 refresh=1; PUT /1/b refresh=1", same},
		{"PUT /1/a/k dir=1 prevValue=x", same},
		{"DELETE /1/a; DELETE /1/a dir=1; DELETE /1 recursive=1", same},
		{"DELETE /1/a/k prevValue=x prevIndex=7", none},
		{"DELETE /1/a/k prevValue=y; DELETE /1/a/k prevIndex=6", same},
		{"PUT /1/b prevExist=1; PUT /1/b prevValue=x; PUT /1/a/k/l; PUT /1/a dir=1", same},
		{"POST /1/q prevExist=1; POST /1/q; DELETE /1/q/00000000000000000009; DELETE /1/q/00000000000000000008", same},
		{"SYNC / time=1; PUT /1/a/k expires=5; SYNC / time=5", none},
		{"PUT /1/a/k expires=5; PUT /1/a/k refresh=1 expires=9; SYNC / time=6", same},
		{"PUT /1/a/k prevExist=0 expires=5; SYNC / time=6", same},
		{"PUT /1/a dir=1 prevExist=1 expires=5; SYNC / time=4", same},
		{"PUT /1/a dir=1 prevExist=1 expires=5; SYNC / time=4; SYNC / time=6", none},
	} {
		var requests [][]byte
		for text := range strings.SplitSeq(c.log, ";") {
			requests = append(requests, v2Request(text))
		}
		if r, _ := importLog(t, snap, requests...); !reflect.DeepEqual(r.V2, c.want) || r.Keys != 4 {
			t.Errorf("%s: got %+v; want 4 keys and %+v", c.log, r, c.want)
		}
	}

	if r, _ := importLog(t, snap[:20], v2Request("PUT /0/version")); r.V2.Err == nil {
		t.Error("a damaged .snap file is not reported")
	}
}

func TestImportHashesThePasswordsInTheLogOfEtcd34(t *testing.T) {
	_, view := importLog(t, nil,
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

	if r, view := importLog(t, nil, raise, put); r.Keys != 4 || fmt.Sprint(r.Alarms, view.Alarms) != "[NOSPACE] []" {
		t.Errorf("during the alarm: %+v, with the alarms %v", r, view.Alarms)
	}
	if r, _ := importLog(t, nil, raise, disarm, put); r.Keys != 5 || len(r.Alarms) != 0 {
		t.Errorf("after the alarm: %+v", r)
	}
}

func TestImportAppliesATransactionAboveTheDefaultLimit(t *testing.T) {
	txn := &pb.TxnRequest{}
	for i := range 200 {
		put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: fmt.Append(nil, i)}}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: put})
	}
	r, view := importLog(t, nil, marshal(t, &pb.InternalRaftRequest{Txn: txn}))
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

	r, view := importLog(t, nil, log...)
	if _, kept := view.Leases.Lookup(102); kept || r.Keys != 5 || !view.Auth.Enabled {
		t.Errorf("got %d keys, and the empty lease is kept: %t; want 5 and false", r.Keys, kept)
	}
}
