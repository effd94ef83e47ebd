package sdk

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
)

// fullMember accepts the watches of keys that begin with "fits", and all while hasRoom is set.
func fullMember(hasRoom *atomic.Bool) *fakeMember {
	m := answering(1)
	m.watch = func(s pb.Watch_WatchServer) error {
		r, err := s.Recv()
		if err != nil {
			return err
		}
		created := &pb.WatchResponse{Header: &pb.ResponseHeader{Revision: 1}, Created: true}
		if !hasRoom.Load() && !strings.HasPrefix(string(r.GetCreateRequest().GetKey()), "fits") {
			created.Canceled, created.CancelReason = true, "this member has reached its watcher limit"
			return s.Send(created)
		}
		for err = s.Send(created); err == nil; {
			if _, err = s.Recv(); err == nil {
				err = s.Send(&pb.WatchResponse{Header: created.Header})
			}
		}
		return err
	}
	return m
}

// A watchCrowd is a set of watches that reopen as soon as they end, as those of recipes and caches do.
type watchCrowd struct{ created, ended atomic.Int64 }

func startCrowd(ctx context.Context, t *testing.T, c *Client, key string, n int) *watchCrowd {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	t.Cleanup(func() { cancel(); wg.Wait() })
	crowd := new(watchCrowd)
	for range n {
		wg.Go(func() {
			for ctx.Err() == nil {
				for _, err := range c.Watch(ctx, key, WithCreatedNotify()) {
					switch {
					case err == nil:
						crowd.created.Add(1)
					case errors.Is(err, ErrWatchCanceled) && strings.Contains(err.Error(), "watcher limit"):
						crowd.ended.Add(1)
					case ctx.Err() == nil:
						t.Errorf("a watch ended with %v, want an error that names the limit", err)
						return
					}
				}
			}
		})
	}
	return crowd
}

func TestRefusedWatchesShareOneBackoffAndRecover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const watches = 1000
		var hasRoom atomic.Bool
		first, second := fullMember(&hasRoom), fullMember(&hasRoom)
		c := openFake(t, Config{}, first, second)
		healthy := startCrowd(t.Context(), t, c, "fits", 1)
		synctest.Wait()
		crowd := startCrowd(t.Context(), t, c, "k", watches)
		<-time.After(time.Second)

		before := first.calls.Load()
		<-time.After(24 * time.Second)
		if n := first.calls.Load() - before; n > 48 || n < 20 {
			t.Errorf("the refused watches sent %d requests in 24 s, want 1 or 2 a second", n)
		}
		if n := crowd.ended.Load(); n != 2*watches {
			t.Errorf("%d watches have ended in 25 s, want %d", n, 2*watches)
		}
		if _, err := c.Put(t.Context(), "k", nil); err != nil || second.calls.Load() != 0 {
			t.Errorf("put: %v; the other member got %d requests, want none", err, second.calls.Load())
		}
		if healthy.created.Load() != 1 || healthy.ended.Load() != 0 {
			t.Error("the accepted watch was disturbed")
		}

		hasRoom.Store(true)
		<-time.After(time.Second)
		synctest.Wait()
		if n := crowd.created.Load(); n != watches {
			t.Errorf("a second after there was room, %d watches run, want %d", n, watches)
		}
	})
}

func TestRefusedWatchesDelayNeitherAResumedWatchNorAnotherUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hasRoom atomic.Bool
		first, second := fullMember(&hasRoom), fullMember(&hasRoom)
		c := openFake(t, Config{}, first, second)
		healthy := startCrowd(t.Context(), t, c, "fits", 1)
		synctest.Wait()
		startCrowd(t.Context(), t, c, "k", 200)
		<-time.After(2 * time.Second)

		other := startCrowd(metadata.AppendToOutgoingContext(t.Context(), "token", "other"), t, c, "fits", 1)
		synctest.Wait()
		if other.created.Load() != 1 {
			t.Error("another user's watch waits")
		}

		first.stop()
		<-time.After(15 * time.Second)
		if n := healthy.ended.Load(); n != 0 || second.calls.Load() > 40 {
			t.Errorf("after a failover, the accepted watch ended %d times, and the next member got %d requests",
				n, second.calls.Load())
		}
	})
}
