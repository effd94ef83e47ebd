package v3rpc

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

func putOp(key string, size int) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: make([]byte, size)}}}
}

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func txnOp(r *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

// slowOps returns operations that read so much data that their txn counts as a slow write. This
// requires that testData bytes are stored under the prefix "a/".
func slowOps(key string) []*pb.RequestOp {
	return append(readsOfAllData(slowWork/testData+1), putOp(key, 0))
}

// cheapUnlessFlagged returns a txn that puts "cheap" if the key "flag" is absent, and is slow
// otherwise.
func cheapUnlessFlagged(cheapSucceeds bool) *pb.TxnRequest {
	absent := &pb.Compare{Key: []byte("flag"), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{}}
	r := &pb.TxnRequest{Compare: []*pb.Compare{absent}, Success: []*pb.RequestOp{putOp("cheap", 0)}, Failure: slowOps("slow")}
	if !cheapSucceeds {
		absent.Result, r.Success, r.Failure = pb.Compare_NOT_EQUAL, r.Failure, r.Success
	}
	return r
}

func TestABranchThatIsNotTakenDoesNotThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &busyNode{fakeNode: newFakeNode(t, machine.Config{})}
		conn, _ := serve(t, n.fakeNode, func(c *Config) { c.Node, c.Budget = n, budget.New(testBudget) })
		kv := pb.NewKVClient(conn)
		mustCall(t, kv.Put, t.Context(), &pb.PutRequest{Key: []byte("a/0"), Value: make([]byte, testData)})
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		began := time.Now()
		var wg sync.WaitGroup
		for i := range 50 {
			wg.Go(func() {
				if r, err := kv.Txn(t.Context(), cheapUnlessFlagged(i%2 == 0)); err != nil || r.Succeeded != (i%2 == 0) || len(r.Responses) != 1 {
					t.Errorf("txn %d: %v, %v", i, r, err)
				}
			})
		}
		wg.Wait()
		runtime.ReadMemStats(&after)
		if took, forced := time.Since(began), after.NumForcedGC-before.NumForcedGC; took != applyTime || forced > 0 {
			t.Errorf("took %v and forced %d collections, want %v and none", took, forced, applyTime)
		}
	})
}

func TestTxnWhoseComparisonFlipsWaitsForMemoryAndRunsOnce(t *testing.T) {
	for _, cheapSucceeds := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := newBudgetFixture(t)
			version := func(key string) int64 {
				if r, ok := c.node.View().KV.Get([]byte(key)); ok {
					return r.Decode().Version
				}
				return 0
			}
			ctx, leave := context.WithCancel(t.Context())
			defer leave()
			for range 10 {
				c.stall(ctx, "KV/Range", allData())
			}
			synctest.Wait()
			c.node.late.Store(new(func() { c.put("flag", 0) }))
			s := c.stall(t.Context(), "KV/Txn", cheapUnlessFlagged(cheapSucceeds))
			synctest.Wait()
			if version("flag") != 1 || version("slow") != 0 {
				t.Error("the slow branch did not wait for memory after the first attempt")
			}
			leave()
			r := new(pb.TxnResponse)
			if err := s.RecvMsg(r); err != nil || r.Succeeded == cheapSucceeds || len(r.Responses) != len(slowOps("")) {
				t.Errorf("succeeded: %v, %d responses, %v", r.Succeeded, len(r.Responses), err)
			}
			if cheap, slow := version("cheap"), version("slow"); cheap != 0 || slow != 1 {
				t.Errorf("the cheap branch ran %d times and the slow one %d times", cheap, slow)
			}
		})
	}
}

func TestABranchThatIsNotTakenNeedsItsPermissions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode(t, machine.Config{})
		a := serveUsers(t, n, n)
		heavy, r := a.as("heavy"), cheapUnlessFlagged(true)
		mustCall(t, a.kv.Put, heavy, &pb.PutRequest{Key: []byte("a/0"), Value: make([]byte, testData)})
		r.Failure = slowOps("0")
		if _, err := a.kv.Txn(heavy, r); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
			t.Errorf("got %v", err)
		}
	})
}

func TestSlowWriteWaitingForMemoryDoesNotBlockOtherUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newBudgetFixture(t)
		for _, name := range []string{"root", "alice"} {
			mustCall(t, c.auth.UserAdd, t.Context(), &pb.AuthUserAddRequest{Name: name, Password: name + "'s"})
			mustCall(t, c.auth.UserGrantRole, t.Context(), &pb.AuthUserGrantRoleRequest{User: name, Role: "root"})
		}
		c.enable()
		heavy, light := c.as("root"), c.as("alice")
		for range 50 {
			c.stall(heavy, "KV/Range", allData())
		}
		synctest.Wait()
		c.stall(heavy, "KV/Txn", &pb.TxnRequest{Success: slowOps("w")})
		synctest.Wait()
		began := time.Now()
		mustCall(t, c.kv.Txn, light, &pb.TxnRequest{Success: slowOps("w")})
		if waited := time.Since(began); waited > 0 {
			t.Errorf("waited for %v", waited)
		}
	})
}

func TestDeletedKeysCountAsExamined(t *testing.T) {
	n := newFakeNode(t, machine.Config{})
	apply := func(ops ...*pb.RequestOp) int64 {
		res, err := n.Propose(t.Context(), machine.Txn, mustMarshal(t, &pb.TxnRequest{Success: ops}), "", 0)
		if err != nil {
			t.Fatal(err)
		}
		return res.Rev
	}
	const keys = 30_000
	var old int64
	for i := range keys / 100 {
		var ops []*pb.RequestOp
		for j := range 100 {
			ops = append(ops, putOp(fmt.Sprint("a/", 100*i+j), 0))
		}
		old = apply(ops...)
	}
	from, to := []byte("a/"), []byte("a0")
	deletion := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: from, RangeEnd: to}}}
	apply(deletion)
	now := apply(putOp("a/", 0), putOp("a/z", 0))
	const skipped = keys / skipsPerKey
	for name, c := range map[string]struct {
		op   *pb.RequestOp
		want int64
	}{
		"old count":      {rangeOp(&pb.RangeRequest{Key: from, RangeEnd: to, Revision: old, CountOnly: true}), keys},
		"old page":       {rangeOp(&pb.RangeRequest{Key: from, RangeEnd: []byte{0}, Revision: old, Limit: 1}), keys},
		"soon old count": {rangeOp(&pb.RangeRequest{Key: from, RangeEnd: to, Revision: now, CountOnly: true}), keys},
		"count":          {rangeOp(&pb.RangeRequest{Key: from, RangeEnd: to, CountOnly: true}), 0},
		"first key":      {rangeOp(&pb.RangeRequest{Key: from, RangeEnd: to, Limit: 1}), 1},
		"only key":       {rangeOp(&pb.RangeRequest{Key: []byte("a/0"), RangeEnd: to, Limit: 10}), 1},
		"page":           {rangeOp(&pb.RangeRequest{Key: from, RangeEnd: to, Limit: 2}), skipped},
		"sorted":         {rangeOp(&pb.RangeRequest{Key: from, RangeEnd: to, SortTarget: pb.RangeRequest_CREATE}), 2},
		"other keys":     {rangeOp(&pb.RangeRequest{Key: to, RangeEnd: []byte{0}, Revision: old}), 0},
		"deletion":       {deletion, skipped},
		"comparison":     {txnOp(&pb.TxnRequest{Compare: []*pb.Compare{{Key: from, RangeEnd: to}}}), 2},
	} {
		if got := txnKeysExamined(n.View().KV, &pb.TxnRequest{Success: []*pb.RequestOp{c.op}}); got < c.want/2 || got > 2*c.want {
			t.Errorf("%s: %d keys, want about %d", name, got, c.want)
		}
	}
}

func TestTheReplySizeIncludesATxnsOwnPuts(t *testing.T) {
	put := []*pb.RequestOp{putOp("a/k", 28_000)}
	gets := slices.Repeat([]*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: []byte("a/k")})}, 20)
	for name, r := range map[string]*pb.TxnRequest{
		"gets":         {Success: slices.Concat(put, gets)},
		"ranges":       {Success: slices.Concat(put, readsOfAllData(20))},
		"nested put":   {Success: append([]*pb.RequestOp{txnOp(&pb.TxnRequest{Success: put, Failure: []*pb.RequestOp{putOp("b", 0)}})}, gets...)},
		"nested gets":  {Success: append(put, txnOp(&pb.TxnRequest{Success: gets}))},
		"later put":    {Success: slices.Concat(gets, put)},
		"other branch": {Success: put, Failure: gets},
		"other key":    {Success: append([]*pb.RequestOp{putOp("b", 28_000)}, gets...)},
	} {
		n := newFakeNode(t, machine.Config{})
		got := txnReplySize(n.View(), r)
		res, err := n.Propose(t.Context(), machine.Txn, mustMarshal(t, r), "", 0)
		if err != nil || got < len(res.Body) || got > len(res.Body)+4096 {
			t.Errorf("%s: estimated %d bytes for a reply of %d: %v", name, got, len(res.Body), err)
		}
	}
}

func TestQuorumWaitDoesNotLengthenSlowWritePause(t *testing.T) {
	if rest := restAfter(7*time.Second, slowWork); rest > time.Second {
		t.Errorf("the rest is %v", rest)
	}
}

func TestAgentSizeProbeIsNotCountedAsFailure(t *testing.T) {
	asked, _ := metadata.FromOutgoingContext(grpcbudget.AskForSmallReply(t.Context()))
	err := grpcbudget.CheckReply(metadata.NewIncomingContext(t.Context(), asked), 1<<20)
	if status.Code(err) != codes.FailedPrecondition || grpcbudget.RoomNeeded(err) != 1<<20 {
		t.Errorf("got %v", err)
	}
}
