package waitqueue_test

import (
	"context"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// A member reserves memory for such a value even in a branch that is not taken, so a large one
// would make all waiters queue for the budget.
func TestWaiterDoesNotRequestTheValuesOfOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(
			ctx context.Context, method string, request, reply any, conn *grpc.ClientConn,
			invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			txn, _ := request.(*pb.TxnRequest)
			for _, ops := range [][]*pb.RequestOp{txn.GetSuccess(), txn.GetFailure()} {
				for _, op := range ops {
					if r := op.GetRequestRange(); len(r.GetRangeEnd()) > 0 && !r.GetKeysOnly() {
						t.Errorf("got the read %v; want keys only", r)
					}
				}
			}
			return invoke(ctx, method, request, reply, conn, opts...)
		}
		c := must.Have(sdk.Open(t.Context(), sdk.Config{
			Endpoints: []string{"member:1"}, Dial: membertest.Open(t).Dial,
			Internal: clientinfo.Options{Dial: []grpc.DialOption{grpc.WithChainUnaryInterceptor(check)}},
		}))(t)
		t.Cleanup(func() { c.Close() })
		cfg := waitqueue.Config{Session: recipetest.Session(t, c), Prefix: "job/", Value: []byte("v"), Strict: true}
		holder := must.Have(waitqueue.Enter(t.Context(), cfg))(t)
		entered := enterLater(t.Context(), cfg)
		if len(entered) > 0 {
			t.Fatalf("the waiter did not wait: %v", <-entered)
		}
		if err := holder.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := <-entered; err != nil {
			t.Fatal(err)
		}
	})
}
