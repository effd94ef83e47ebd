// Package nodetest, which may change in any release, provides test helpers for core/node and its
// subpackages.
package nodetest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Snapshot returns a snapshot file with keys, a lease, a deletion and a compaction.
func Snapshot(t testing.TB) []byte {
	t.Helper()
	m, err := machine.New(machine.Config{}, membership.Member{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}})
	if err != nil {
		t.Fatal(err)
	}
	apply := func(kind machine.Kind, req proto.Message) {
		body, err := proto.Marshal(req)
		if err != nil {
			t.Fatal(err)
		}
		if res := m.Apply(2, 1, (&machine.Command{Kind: kind, ID: 1, Member: 1, Body: body}).AppendTo(nil), false); res.Err != nil {
			t.Fatal(res.Err)
		}
	}
	apply(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: 7, TTL: 60})
	for i := range 12 {
		apply(machine.Put, &pb.PutRequest{Key: fmt.Appendf(nil, "k%d", i%5), Value: make([]byte, 40*i), Lease: 7 * int64(i%2)})
	}
	apply(machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte("k1")})
	apply(machine.Compact, &pb.CompactionRequest{Revision: 6})
	m.EndEntry(2, 1)
	var b bytes.Buffer
	if err := snapshot.Write(&b, m.Publish()); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// WriteFile writes b to the named file on disk.
func WriteFile(t testing.TB, disk vfs.FS, name string, b []byte) {
	t.Helper()
	file, err := disk.OpenFile(name, os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		_, err = file.Write(b)
		err = errors.Join(err, file.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}
