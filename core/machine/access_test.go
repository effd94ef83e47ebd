package machine_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
)

// probeKeys returns enough keys to distinguish any two generated ranges. For each letter that the
// generator uses as a key, it returns the letter, a key just after it and a key far after it. It
// also returns both ends of the key space.
func probeKeys() []string {
	keys := []string{"\x00", "i", "\xff\xff"}
	for c := 'a'; c <= 'h'; c++ {
		keys = append(keys, string(c), string(c)+"\x00", string(c)+"m")
	}
	return keys
}

func inRange(w string, key, end []byte) bool {
	switch string(end) {
	case "":
		return w == string(key)
	case "\x00":
		return w >= string(key)
	}
	return w >= string(key) && w < string(end)
}

// A touch is a key that a request reads or writes.
type touch struct {
	key   string
	write bool
}

// accessModel lists the keys that a request accesses. It works key by key on the protobuf messages,
// so it shares neither the range logic nor the decoder with the code under test.
type accessModel struct {
	touched map[touch]bool
	keysOf  func(lease int64) [][]byte
	empty   bool // the request has an empty operation
}

func (m *accessModel) add(write bool, key, end []byte) {
	for _, w := range probeKeys() {
		if inRange(w, key, end) {
			m.touched[touch{w, write}] = true
		}
	}
	// An empty range still requires permission for its first key.
	if len(end) == 0 || string(end) != "\x00" && string(end) <= string(key) {
		m.touched[touch{string(key), write}] = true
	}
}

func (m *accessModel) walk(req proto.Message) {
	switch r := req.(type) {
	case *pb.RangeRequest:
		m.add(false, r.Key, r.RangeEnd)
	case *pb.Compare:
		m.add(false, r.Key, r.RangeEnd)
	case *pb.DeleteRangeRequest:
		m.add(true, r.Key, r.RangeEnd)
		if r.PrevKv {
			m.add(false, r.Key, r.RangeEnd)
		}
	case *pb.PutRequest:
		m.add(true, r.Key, nil)
		if r.PrevKv {
			m.add(false, r.Key, nil)
		}
		m.walk(&pb.LeaseRevokeRequest{ID: r.Lease})
	case *pb.LeaseRevokeRequest:
		for _, k := range m.keysOf(r.ID) {
			m.add(true, k, nil)
		}
	case *pb.TxnRequest:
		for _, c := range r.Compare {
			m.walk(c)
		}
		for _, op := range append(append([]*pb.RequestOp(nil), r.Success...), r.Failure...) {
			switch o := op.Request.(type) {
			case *pb.RequestOp_RequestRange:
				m.walk(o.RequestRange)
			case *pb.RequestOp_RequestPut:
				m.walk(o.RequestPut)
			case *pb.RequestOp_RequestDeleteRange:
				m.walk(o.RequestDeleteRange)
			case *pb.RequestOp_RequestTxn:
				m.walk(o.RequestTxn)
			default:
				m.empty = true
			}
		}
	}
}

// permitted reports whether the roles allow every access that the model has recorded. It checks the
// keys one by one.
func (m *accessModel) permitted(roles []*authpb.Role) bool {
	for t := range m.touched {
		found := false
		for _, role := range roles {
			for _, p := range role.KeyPermission {
				kind := p.PermType == authpb.Permission_READWRITE || (p.PermType == authpb.Permission_WRITE) == t.write
				found = found || kind && inRange(t.key, p.Key, p.RangeEnd)
			}
		}
		if !found {
			return false
		}
	}
	return !m.empty
}

// Users with random roles make random requests, including nested txns. The machine and the view
// must reject a request if and only if it accesses a key that none of the user's roles allows.
func TestRequestsAreDeniedExactlyWithoutPermission(t *testing.T) {
	var allowed, denied int
	for seed := range uint64(150) {
		r := newRig(t, machine.Config{})
		g := &gen{rng: rand.New(rand.NewPCG(seed, 13)), rev: func() int64 { return r.m.Publish().KV.Rev() }}
		change := func(req *pb.InternalRaftRequest) { r.apply(machine.AuthChange, marshal(t, req)) }
		change(&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: auth.Root}})
		change(&pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root}})
		change(&pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}})
		r.user, r.rev = auth.Root, 1<<40
		for role := range 4 {
			name := fmt.Sprint("r", role)
			change(&pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: name}})
			for range 1 + g.rng.IntN(4) {
				p := &authpb.Permission{Key: g.key(), PermType: authpb.Permission_Type(g.rng.IntN(3))}
				p.RangeEnd = g.rangeEnd(p.Key)
				change(&pb.InternalRaftRequest{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: p}})
			}
		}
		for user := range 3 {
			name := fmt.Sprint("u", user)
			change(&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: name}})
			for range g.rng.IntN(4) {
				change(&pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: name, Role: fmt.Sprint("r", g.rng.IntN(4))}})
			}
		}
		for range 60 {
			r.user = []string{auth.Root, "u0", "u1", "u2"}[g.rng.IntN(4)]
			kind, req := g.request()
			view := r.m.Publish()
			m := &accessModel{touched: map[touch]bool{}, keysOf: view.Leases.Keys}
			m.walk(req)
			var roles []*authpb.Role
			for _, name := range view.Auth.User(r.user).Roles {
				roles = append(roles, view.Auth.Role(name))
			}
			want := r.user == auth.Root || kind != machine.Compact && m.permitted(roles)
			if txn, ok := req.(*pb.TxnRequest); ok {
				p, err := view.Permit(r.user, r.rev)
				if err != nil {
					t.Fatal(err)
				}
				if got := p.Txn(txn) == nil; got != want {
					t.Fatalf("seed %d: the view permits it: %v, the model: %v\n%s by %s of %v", seed, got, want, txn, r.user, roles)
				}
			}
			err := r.apply(kind, marshal(t, req)).Err
			if got := !errors.Is(err, auth.ErrPermissionDenied); got != want {
				t.Fatalf("seed %d: permitted: %v (%v), the model says %v\n%s by %s of %v", seed, got, err, want, req, r.user, roles)
			}
			if r.user != auth.Root {
				if want {
					allowed++
				} else {
					denied++
				}
			}
		}
	}
	if allowed < 500 || denied < 500 {
		t.Errorf("%d allowed, %d denied: one outcome is too rare to be tested", allowed, denied)
	}
}
