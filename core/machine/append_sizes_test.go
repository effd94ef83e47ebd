package machine

import (
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/internal/testutil/must"
)

// falsify adds an amount to all cached sizes, which shows whether a later result comes from a scan.
func (c *sizeCache) falsify(amount int64) {
	for id, size := range *c {
		(*c)[id] = cachedSize{size.bytes + amount, size.rev}
	}
}

func TestARangeIsScannedAgainOnlyIfItMayHaveChanged(t *testing.T) {
	var c sizeCache
	store := mvcc.New()
	put := func(keys ...string) {
		tx := store.Begin()
		for _, key := range keys {
			tx.Put([]byte(key), []byte("v"), 0)
		}
		tx.Commit()
	}
	for _, step := range []struct {
		name   string
		change func()
		want   int64 // a cached result is too large by a multiple of 100
	}{
		{"first", func() { put("b", "b1", "b2") }, 3},
		{"no change", func() {}, 103},
		{"changes elsewhere", func() { put("a", "c") }, 203},
		{"changes elsewhere again", func() { put("a", "c") }, 303},
		{"a new key", func() { put("b3") }, 4},
		{"an overwritten key", func() { put("b") }, 4},
		{"a deletion", func() { tx := store.Begin(); tx.DeleteRange([]byte("b1"), nil, nil); tx.Commit() }, 3},
		{"more changes than keys", func() { put("w", "x", "y", "z") }, 3},
		{"a compacted change", func() { put("b1"); put("a"); must.Do(t, store.Compact(store.Rev())) }, 4},
	} {
		step.change()
		if got := must.Get(c.measure(store, []byte("b"), []byte("c"))); got != step.want {
			t.Errorf("%s: got %d, want %d", step.name, got, step.want)
		}
		c.falsify(100)
	}
}

func TestRefusedAppendsDoNotRepeatTheMeasurement(t *testing.T) {
	m := must.Get(New(Config{}))
	apply := func(user string, kind Kind, body []byte) error {
		c := Command{Kind: kind, Body: body, User: user, AuthRevision: m.auth.Revision}
		return m.Apply(1, 1, c.AppendTo(nil), false).Err
	}
	send := func(kind Kind, r proto.Message) { must.Do(t, apply("", kind, must.Get(proto.Marshal(r)))) }
	must.Do(t, apply("", RaiseLevel, EncodeRaiseLevel(AppendSince)))
	// The tail allows for far more bytes than are stored, as after a manual trim.
	send(Put, &pb.PutRequest{Key: []byte("s/tail"), Value: []byte(`{"seq":1,"bytes":1000}`)})
	send(Put, &pb.PutRequest{Key: sequence.AppendKey(nil, "s/", 1, 0), Value: []byte("v")})
	quota := PrefixQuota{Prefix: "s/", Limit: Amount{Bytes: Unlimited, Keys: 2}}
	must.Do(t, apply("", SetQuota, quota.Encode()))
	tail := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("s/tail")}
	for _, change := range []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: auth.Root}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root}},
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "r"}},
		{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "r", Perm: tail}},
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "u"}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "u", Role: "r"}},
		{AuthEnable: &pb.AuthEnableRequest{}},
	} {
		send(AuthChange, change)
	}

	try := func(user string, leaseID int64, want error, measured int) {
		t.Helper()
		err := apply(user, Append, must.Get(proto.Marshal(&musterpb.AppendRequest{
			Prefix: []byte("s/"), Values: [][]byte{[]byte("v")}, MaxBytes: 100, Lease: leaseID,
			Since: &musterpb.SequencePosition{Revision: 3, Created: 2},
		})))
		if !errors.Is(err, want) || len(m.sizes) != measured {
			t.Errorf("got %v and %d measured ranges, want %v and %d", err, len(m.sizes), want, measured)
		}
	}
	try("u", 0, auth.ErrPermissionDenied, 0)
	try(auth.Root, 7, lease.ErrNotFound, 0)
	try(auth.Root, 0, ErrQuotaExceeded, 1)
	m.sizes.falsify(1)
	try(auth.Root, 0, ErrQuotaExceeded, 1)
	for _, size := range m.sizes {
		if size.bytes != 2 {
			t.Error("the second refusal scanned the values")
		}
	}
}
