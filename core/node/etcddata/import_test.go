package etcddata_test

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/etcddata"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
)

// log returns an etcd WAL file with a put for each index.
func log(t *testing.T, indexes ...uint64) []byte {
	t.Helper()
	request := marshal(t, &pb.InternalRaftRequest{Put: &pb.PutRequest{Key: []byte("from the log")}})
	var entries []*raftpb.Entry
	for _, index := range indexes {
		entries = append(entries, &raftpb.Entry{Index: &index, Term: proto.Uint64(1), Data: request})
	}
	return logOf(t, entries)
}

func marshal(t *testing.T, m proto.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func logOf(t *testing.T, entries []*raftpb.Entry) (b []byte) {
	t.Helper()
	sum := uint32(0)
	record := func(kind uint64, data []byte) {
		sum = crc32.Update(sum, crc32.MakeTable(crc32.Castagnoli), data)
		r := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), kind)
		r = protowire.AppendVarint(protowire.AppendTag(r, 2, protowire.VarintType), uint64(sum))
		r = protowire.AppendBytes(protowire.AppendTag(r, 3, protowire.BytesType), data)
		size, padding := uint64(len(r)), uint64(-len(r)&7)
		if padding > 0 {
			size |= (1<<7 | padding) << 56
		}
		b = append(binary.LittleEndian.AppendUint64(b, size), r...)
		b = append(b, make([]byte, padding)...)
	}
	record(4, nil)
	for _, e := range entries {
		record(2, marshal(t, e))
	}
	return b
}

// The database is at index 2 and revision 14. Later entries in the WAL are applied on top of it.
func TestImportAppliesNewerWALEntries(t *testing.T) {
	all := log(t, 2, 3, 4)
	damaged := append([]byte(nil), all...)
	damaged[len(log(t, 2))+30]++
	for _, c := range []struct {
		what string
		log  []byte
		rev  int64
		err  error
	}{
		{"nothing more", log(t, 1, 2), 14, nil},
		{"two more", all, 16, nil},
		{"its end torn", all[:len(all)-9], 15, nil},
		{"preallocated", append(all, make([]byte, 100)...), 16, nil},
		{"an entry missing", log(t, 4), 0, etcddata.ErrEtcdLog},
		{"damaged", damaged, 0, etcddata.ErrEtcdLog},
	} {
		disk := vfs.NewMem()
		for _, dir := range []string{"/etcd", "/etcd/member", "/etcd/member/snap", "/etcd/member/wal"} {
			if err := vfs.EnsureDir(disk, dir); err != nil {
				t.Fatal(err)
			}
		}
		nodetest.WriteFile(t, disk, "/etcd/member/snap/db", nodetest.Snapshot(t))
		nodetest.WriteFile(t, disk, "/etcd/member/snap/1-2.snap", v2Snapshot(t, ""))
		nodetest.WriteFile(t, disk, "/etcd/member/wal/0000000000000000-0000000000000000.wal", c.log)
		cfg := restore.Config{FS: disk, Dir: "/data", Name: "m", InitialCluster: map[string][]string{"m": {"http://m:1"}}, SegmentBytes: 1 << 14}
		r, err := etcddata.Import(t.Context(), cfg, "/etcd", etcddata.Options{})
		if r.Revision != c.rev || !errors.Is(err, c.err) {
			t.Errorf("%s: revision %d, %v; want %d, %v", c.what, r.Revision, err, c.rev, c.err)
		}
		if v, err := node.StoppedState(disk, "/data"); c.err == nil && (err != nil || v.MaxTime != 0) {
			t.Errorf("%s: the result is not recognizable as etcd's data: %v", c.what, err)
		}
	}
	disk := vfs.NewMem()
	_, err := etcddata.Import(t.Context(), restore.Config{FS: disk, Dir: "/data"}, "/etcd", etcddata.Options{})
	if !errors.Is(err, etcddata.ErrNotEtcd) {
		t.Errorf("no etcd there: %v", err)
	}
}
