package waitqueue_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

func TestAWaiterGetsItsTurnWhenItsQuotaHasNoRoomForAMark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := membertest.Open(t).Client(t), t.Context()
		go waitqueue.Sweep(ctx, c)
		synctest.Wait()
		quota := new(emptypb.Empty)
		quota.ProtoReflect().SetUnknown(machine.PrefixQuota{Prefix: "job/", Limit: machine.Amount{Bytes: machine.Unlimited, Keys: 2}}.Encode())
		if err := c.Conn().Invoke(ctx, "/musterpb.Quota/QuotaSet", quota, new(emptypb.Empty)); err != nil {
			t.Fatal(err)
		}
		holder := must.Have(waitqueue.Enter(ctx, waitqueue.Config{Session: longSession(t, c), Prefix: "job/"}))(t)
		call := enterLater(ctx, borrowed(t, c, longSession(t, c).Lease()))
		wantKeys(t, c, keyspace.WaiterMarks, 1) // the mark fits in the quota's extra margin

		// The next waiter's key will fit in the quota. Its mark will not, because other marks will
		// have used up the extra margin.
		if err := errors.Join(holder.Leave(ctx), <-call); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		filler, next := longSession(t, c).Lease(), borrowed(t, c, longSession(t, c).Lease())
		last := make(chan error, 1)
		go func() { _, err := waitqueue.Enter(ctx, next); last <- err }()
		synctest.Wait()
		marks := 0
		for _, size := range []int{128, 1} {
			for {
				var fill sdk.Txn
				for i := range size {
					fill.Then = append(fill.Then, sdk.OpPut(fmt.Sprint(keyspace.WaiterMarks, "1/job/x/", marks+i), nil, sdk.WithLease(filler)))
				}
				if _, err := c.Txn(ctx, fill); errors.Is(err, sdk.ErrQuotaExceeded) {
					break
				} else if err != nil || marks > 10000 {
					t.Fatalf("after %d marks: %v", marks, err)
				}
				marks += size
			}
		}
		<-time.After(time.Minute)
		wantKeys(t, c, keyspace.WaiterMarks+"1/", int64(marks))
		wantKeys(t, c, keyspace.WaiterMarks, int64(marks))
		wantKeys(t, c, "job/", 2)
		head := must.Have(c.Get(ctx, "job/", sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, sdk.Ascending)))(t).KVs[0]
		must.Have(c.Delete(ctx, head.Key))(t)
		if err := <-last; err != nil {
			t.Fatal(err)
		}
	})
}
