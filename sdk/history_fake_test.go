package sdk

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity/historyid"
)

// Behind a proxy, the history ID can change while the connection stays open.
func TestHistoryAppearsAndChangesOnOneConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, history, writes := uint64(0xa1), "", 0
		m := memberOf(&cluster)
		put := m.put
		m.put = func(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
			if history != "" {
				md := metadata.Pairs(historyid.Key, history)
				_ = grpc.SetHeader(ctx, md)
				if want := metadata.ValueFromIncomingContext(ctx, historyid.Key)[0]; want != historyid.Query && want != history {
					_ = grpc.SetTrailer(ctx, md)
					return nil, status.Error(codes.FailedPrecondition, "another history")
				}
			}
			writes++
			return put(ctx, r)
		}
		c := openFake(t, Config{}, m)
		life := c.historyContext()
		for i, id := range []historyid.ID{{}, {Lineage: 1, History: 1}, {Lineage: 1, History: 2}} {
			history = id.String()
			if _, err := c.Put(t.Context(), "k", nil); err != nil || c.History() != history || writes != i+1 {
				t.Errorf("history %q: got %v, History() = %q, %d writes", history, err, c.History(), writes)
			}
			if ended := errors.Is(context.Cause(life), ErrOtherCluster); ended != (i == 2) {
				t.Errorf("history %q: sessions ended: %v", history, ended)
			}
		}
	})
}

// This test covers a watch that starts at a revision that the member has not reached. Until the
// member reaches that revision, it ignores progress requests.
func TestQuietMemberKeepsAWatchFromTheNextRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var frozen atomic.Bool
		m := scripted(4, func(_ *pb.WatchCreateRequest, s pb.Watch_WatchServer) error {
			for {
				r, err := s.Recv()
				if err == nil && r.GetCreateRequest() != nil && !frozen.Load() {
					err = s.Send(&pb.WatchResponse{Header: &pb.ResponseHeader{Revision: 4}, WatchId: -1, Created: true, Canceled: true})
				}
				if err != nil {
					return err
				}
			}
		})
		c := openFake(t, Config{}, m)
		go func() {
			for b, err := range c.Watch(t.Context(), "k", WithRev(5), WithProgressNotify()) {
				if t.Context().Err() == nil {
					t.Errorf("the watch yielded %+v, %v", b, err)
				}
			}
		}()
		time.Sleep(time.Hour)
		if m.calls.Load() != 1 {
			t.Errorf("%d streams to a quiet member, want 1", m.calls.Load())
		}
		frozen.Store(true)
		time.Sleep(watchIdleTime + progressTimeout + time.Second)
		if m.calls.Load() != 2 {
			t.Errorf("%d streams after the member fell silent, want 2", m.calls.Load())
		}
	})
}
