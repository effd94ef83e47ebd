package node

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/replica"
)

// A compaction may leave millions of old versions to free. Close need not free them, because the
// next start does not load them.
func TestCloseSkipsPendingCompactionWork(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newCluster(t, 1)[0]
		txn := &pb.TxnRequest{}
		for i := range 128 {
			put := &pb.PutRequest{Key: []byte{byte(i)}, Value: make([]byte, 16)}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		body, err := proto.Marshal(txn)
		if err != nil {
			t.Fatal(err)
		}
		for range 5 * backgroundStep / 128 {
			if _, err := m.Propose(t.Context(), machine.Txn, body, "", 0); err != nil {
				t.Fatal(err)
			}
		}
		m.shutdown(ErrStopped)
		m.wg.Wait()

		v := m.View()
		compact, err := proto.Marshal(&pb.CompactionRequest{Revision: v.KV.Rev()})
		if err != nil {
			t.Fatal(err)
		}
		command := (&machine.Command{Kind: machine.Compact, Body: compact}).AppendTo(nil)
		if res := m.applier.Machine.Apply(v.Index+1, v.Term, command, false); res.Err != nil {
			t.Fatal(res.Err)
		}
		m.applier.Machine.EndEntry(v.Index+1, v.Term)
		m.apply = newQueue[*replica.ApplyTask]()
		m.apply.push(&replica.ApplyTask{})
		m.apply.close()
		m.runApply()
		if !m.Background(1) {
			t.Error("Close finished the pending compaction work")
		}
	})
}

// slowLogHandler delays the log message about sending a checkpoint.
type slowLogHandler struct {
	slog.Handler
	said *atomic.Bool
}

func (h slowLogHandler) Handle(_ context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "sending a checkpoint to") {
		<-time.After(200 * time.Millisecond)
		h.said.Store(true)
	}
	return nil
}
func (h slowLogHandler) Enabled(context.Context, slog.Level) bool { return true }

func TestCloseWaitsForLateSnapshotSend(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var said atomic.Bool
		m := newClusterOn(t, 1, func(c *Config) { c.Logger = slog.New(slowLogHandler{slog.DiscardHandler, &said}) })[0]
		n := m.Node
		begun := make(chan struct{})
		n.inbox.post(event{call: func(*Stepper) {
			close(begun)
			<-n.ctx.Done()                      // Close has started
			<-time.After(50 * time.Millisecond) // Close is waiting for the loop
			snap, err := n.offerSnapshot()
			if err != nil {
				t.Error(err)
				return
			}
			n.sendSnapshot(&raftpb.Message{To: new(uint64), Snapshot: snap})
		}})
		// Wait for the event to begin, because the loop starts no new events once Close is called.
		<-begun
		m.stop(t)
		if !said.Load() {
			t.Error("Close returned while a checkpoint was still being sent")
		}
	})
}
