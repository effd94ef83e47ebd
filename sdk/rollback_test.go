package sdk_test

import (
	"cmp"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

// reportingMember is a fake member that can report two different history IDs. Status reports one of
// them. Calls for which a real member would first catch up with the leader report the other.
type reportingMember struct {
	pb.UnimplementedMaintenanceServer
	pb.UnimplementedAuthServer
	pb.UnimplementedKVServer
	applied, caughtUp string
}

func reportHistory(ctx context.Context, history string) (*pb.ResponseHeader, error) {
	return &pb.ResponseHeader{ClusterId: 1}, grpc.SetHeader(ctx, metadata.Pairs(historyid.Key, history))
}

func (m *reportingMember) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	header, err := reportHistory(ctx, m.applied)
	return &pb.StatusResponse{Header: header, Leader: 1}, err
}

func (m *reportingMember) AuthStatus(ctx context.Context, _ *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	header, err := reportHistory(ctx, m.caughtUp)
	return &pb.AuthStatusResponse{Header: header}, err
}

func (m *reportingMember) Put(ctx context.Context, _ *pb.PutRequest) (*pb.PutResponse, error) {
	header, err := reportHistory(ctx, m.caughtUp)
	return &pb.PutResponse{Header: header}, err
}

func TestMissingHistoryCountsOnlyAfterCatchUp(t *testing.T) {
	id := historyid.ID{Lineage: 1, History: 1}.String()
	t.Run("member", func(t *testing.T) { testLostHistory(t, binding.Strict, &reportingMember{}, id, "") })
	t.Run("plain client", func(t *testing.T) { testLostHistory(t, binding.Default, &reportingMember{}, id, id) })
}

// testLostHistory connects a client to a series of members. The first ones report the history ID in
// the argument id. The final one is the argument last. The test checks which history ID the client
// reports after a write to each.
func testLostHistory(t *testing.T, policy binding.Policy, last *reportingMember, id, want string) {
	synctest.Test(t, func(t *testing.T) {
		var listener atomic.Pointer[bufconn.Listener]
		listener.Store(bufconn.Listen(1 << 16))
		c, err := sdk.Open(t.Context(), sdk.Config{
			Internal:  clientinfo.Options{Binding: binding.New(binding.Config{Policy: policy})},
			Endpoints: []string{"a:1"},
			Dial:      func(ctx context.Context, _ string) (net.Conn, error) { return listener.Load().DialContext(ctx) },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for _, m := range []*reportingMember{{applied: id, caughtUp: id}, {caughtUp: id}, last} {
			s := grpc.NewServer()
			pb.RegisterMaintenanceServer(s, m)
			pb.RegisterAuthServer(s, m)
			pb.RegisterKVServer(s, m)
			l := listener.Load()
			go func() { _ = s.Serve(l) }()
			if _, err := c.Put(t.Context(), "k", nil); err != nil || c.History() != cmp.Or(m.caughtUp, want) {
				t.Errorf("%+v: got %v and history %q", m, err, c.History())
			}
			listener.Store(bufconn.Listen(1 << 16))
			s.Stop()
			synctest.Wait()
		}
	})
}
