package v3rpc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/limit/budget"
)

// addUsers enables authentication with the users "root", "heavy" and "light". The last two may
// access the keys from "a" to "z".
func (a *authFixture) addUsers() {
	a.Helper()
	mustCall(a.T, a.auth.RoleAdd, a.Context(), &pb.AuthRoleAddRequest{Name: "app"})
	a.grant(a.Context(), "a", "z")
	for name, role := range map[string]string{"root": "root", "heavy": "app", "light": "app"} {
		mustCall(a.T, a.auth.UserAdd, a.Context(), &pb.AuthUserAddRequest{Name: name, Password: name + "'s"})
		mustCall(a.T, a.auth.UserGrantRole, a.Context(), &pb.AuthUserGrantRoleRequest{User: name, Role: role})
	}
	a.enable()
}

// serveUsers is like serve, but also calls addUsers. The server uses the argument "node", which
// must wrap the fakeNode n.
func serveUsers(t *testing.T, n *fakeNode, node Node) *authFixture {
	conn, s := serve(t, n, func(c *Config) { c.Node = node }, grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
	a := &authFixture{t, conn, pb.NewAuthClient(conn), pb.NewKVClient(conn), n, s}
	a.addUsers()
	return a
}

// watchers creates up to n watchers on a new stream, and returns how many were admitted.
func watchers(ctx context.Context, conn *grpc.ClientConn, n int) (int, error) {
	s, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return 0, err
	}
	for i := range n {
		_ = s.Send(watchAllData(0)) // Recv reports the error
		if r, err := s.Recv(); err != nil || r.Canceled {
			return i, err
		}
	}
	return n, nil
}

func TestOneUsersStreamsAndWatchersAreBounded(t *testing.T) {
	const ledger = 1 << 20
	for name, c := range map[string]struct{ each, most int }{
		"streams":  {1, (connAllowance + ledger) / streamCost},
		"watchers": {5000, (connAllowance + ledger) / 512},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, b := newFakeNode(t, machine.Config{}), budget.New(testBudget)
				a := serveUsers(t, n, n)
				a.server.limits.ledger = b.NewLedger(ledger)
				conn := a.dialAsClient()
				fill := func(ctx context.Context) (total int) {
					for total <= 2*c.most {
						admitted, err := watchers(ctx, conn, c.each)
						if err != nil && !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
							t.Fatal(err)
						}
						total += admitted
						if admitted < c.each {
							break
						}
					}
					return total
				}
				heavy, leave := context.WithCancel(a.as("heavy"))
				if got := fill(heavy); got > c.most || got < c.most*9/10 || !b.Pressed() {
					t.Errorf("%d were admitted, want about %d; pressed: %v", got, c.most, b.Pressed())
				}
				if got, err := watchers(a.as("light"), conn, 10); got != 10 {
					t.Errorf("another user has %d watchers on the same connection: %v", got, err)
				}
				root, endRoot := context.WithCancel(a.as("root"))
				if got := fill(root); got <= 2*c.most {
					t.Errorf("root was limited to %d", got)
				}
				endRoot()
				leave()
				synctest.Wait()
				if b.Pressed() {
					t.Error("ended streams are still charged")
				}
			})
		})
	}
}

// renewingNode blocks renewals of lease 1 until its release channel is closed.
type renewingNode struct {
	*fakeNode
	held    atomic.Int64
	release chan struct{}
}

func (n *renewingNode) RenewLease(ctx context.Context, id int64) (int64, error) {
	if id == 1 {
		n.held.Add(1)
		<-n.release
	}
	return n.fakeNode.RenewLease(ctx, id)
}

func TestARenewalOvertakesAnotherUsersFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &renewingNode{fakeNode: newFakeNode(t, machine.Config{}), release: make(chan struct{})}
		defer close(n.release)
		a := serveUsers(t, n.fakeNode, n)
		conn := a.dialAsClient()
		renew := func(ctx context.Context, id int64) pb.Lease_LeaseKeepAliveClient {
			s, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
			if err == nil {
				err = s.Send(&pb.LeaseKeepAliveRequest{ID: id})
			}
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		heavy, light := a.as("heavy"), a.as("light")
		mustCall(t, pb.NewLeaseClient(conn).LeaseGrant, light, &pb.LeaseGrantRequest{ID: 2, TTL: 5})
		const most = fewRenewals + maxAccountRenewals
		for range most + 100 {
			renew(heavy, 1)
		}
		synctest.Wait()
		if held := n.held.Load(); held != most {
			t.Errorf("%d renewals of one user are under way, want %d", held, most)
		}
		if r, err := renew(light, 2).Recv(); r.GetTTL() != 5 {
			t.Errorf("another user's renewal: %v, %v", r, err)
		}
	})
}

func TestListingLeasesWithAuthNeedsSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode(t, machine.Config{})
		a := serveUsers(t, n, n)
		heavy, leases := a.as("heavy"), pb.NewLeaseClient(a.conn)
		mustCall(t, leases.LeaseGrant, heavy, &pb.LeaseGrantRequest{ID: 1, TTL: 5})
		leave, err := a.server.limits.scans.Enter(t.Context(), "heavy")
		if err != nil {
			t.Fatal(err)
		}
		defer leave()
		for range runtime.GOMAXPROCS(0) - 2 {
			leave, err := a.server.limits.scans.Enter(t.Context(), "heavy")
			if err != nil {
				t.Fatal(err)
			}
			defer leave()
		}
		if _, err := leases.LeaseLeases(heavy, &pb.LeaseLeasesRequest{}); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			t.Errorf("listing one lease without a slot: %v", err)
		}
	})
}

// busyNode counts txns and takes applyTime for each.
type busyNode struct {
	*fakeNode
	txns atomic.Int64
}

const applyTime = 100 * time.Millisecond

func (n *busyNode) Propose(ctx context.Context, kind machine.Kind, body []byte, user string, authRevision uint64) (machine.Result, error) {
	if kind == machine.Txn {
		n.txns.Add(1)
		<-time.After(applyTime)
	}
	return n.fakeNode.Propose(ctx, kind, body, user, authRevision)
}

func TestSlowWritesLeaveMostOfTheTimeToOtherWriters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &busyNode{fakeNode: newFakeNode(t, machine.Config{})}
		a := serveUsers(t, n.fakeNode, n)
		heavy, light := a.as("heavy"), a.as("light")
		const keys = 700
		for i := range keys {
			mustCall(t, a.kv.Put, heavy, &pb.PutRequest{Key: fmt.Append(nil, "a/", i)})
		}
		slow := &pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("b")}}}}}
		for range slowWork/keyWork/keys + 1 {
			slow.Compare = append(slow.Compare, &pb.Compare{Key: []byte("a/"), RangeEnd: []byte("a0")})
		}
		heavy, stop := context.WithCancel(heavy)
		defer func() { <-time.After(applyTime) }()
		defer stop()
		for range 3 {
			go func() {
				for heavy.Err() == nil {
					_, _ = a.kv.Txn(heavy, slow) // ignore the result; the node counts the txns
				}
			}()
		}
		// count runs the function beside repeatedly, for as long as 40 uninterrupted slow writes
		// would take. It returns how many slow writes began in that time.
		count := func(beside func()) int64 {
			before := n.txns.Load()
			for range 80 {
				beside()
				<-time.After(applyTime / 2)
			}
			return n.txns.Load() - before
		}
		if got := count(func() {
			mustCall(t, a.kv.Put, light, &pb.PutRequest{Key: []byte("c")})
		}); got < 9 || got > 11 {
			t.Errorf("%d slow writes beside another writer, want about 10", got)
		}
		<-time.After(2 * otherWritersWindow)
		if got := count(func() {}); got < 39 || got > 41 {
			t.Errorf("%d slow writes alone, want about 40", got)
		}
	})
}

// dialAsClient opens an in-memory connection that the server treats like a connection from the
// network.
func (a *authFixture) dialAsClient() *grpc.ClientConn {
	a.Helper()
	lis := bufconn.Listen(1 << 20)
	go func() { _ = a.server.Serve(turnstileListener{lis, access.NewTurnstile()}) }()
	conn, err := grpc.NewClient("passthrough:///in-memory", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return lis.DialContext(ctx) }))
	if err != nil {
		a.Fatal(err)
	}
	a.Cleanup(func() { conn.Close() })
	return conn
}
