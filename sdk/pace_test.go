package sdk

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

func TestAnyAnswerThatNeedsALeaderReleasesBackgroundRequests(t *testing.T) {
	relayWatch := func(ctx context.Context, c *Client) error {
		s, err := pb.NewWatchClient(c.Relay()).Watch(ctx)
		if err == nil {
			_, err = s.Recv()
		}
		return err
	}
	for name, c := range map[string]struct {
		call     func(ctx context.Context, own, other *Client) error
		releases bool
	}{
		"another client's call": {func(ctx context.Context, _, other *Client) error {
			_, err := other.Put(ctx, "k", nil)
			return err
		}, true},
		"relayed call": {func(ctx context.Context, own, _ *Client) error {
			_, err := pb.NewKVClient(own.Relay()).Put(ctx, new(pb.PutRequest))
			return err
		}, true},
		"relayed watch": {func(ctx context.Context, own, _ *Client) error {
			return relayWatch(withRequireLeader(ctx), own)
		}, true},
		"relayed watch that needs no leader": {func(ctx context.Context, own, _ *Client) error {
			return relayWatch(ctx, own)
		}, false},
		"relayed serializable read": {func(ctx context.Context, own, _ *Client) error {
			_, err := pb.NewKVClient(own.Relay()).Range(ctx, &pb.RangeRequest{Serializable: true})
			return err
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var hasLeader atomic.Bool
				m := answering(1)
				m.watch = func(s pb.Watch_WatchServer) error {
					if !hasLeader.Load() {
						return rpctypes.ErrGRPCNoLeader
					}
					err := s.Send(&pb.WatchResponse{Header: &pb.ResponseHeader{Revision: 1}, Created: true})
					<-s.Context().Done()
					return err
				}
				own := openFake(t, Config{}, m)
				linked := clientinfo.Options{OnAnswer: clientinfo.AnswersRelease(own.Conn())}
				other := openFake(t, Config{Internal: linked}, m)
				recovered := clientinfo.Recovered(own.Conn())
				crowd := startCrowd(t.Context(), t, own, "k", 1)
				<-time.After(20 * time.Second)
				for n := m.calls.Load(); m.calls.Load() == n; { // until a long pause has just begun
					<-time.After(100 * time.Millisecond)
				}
				if n := m.calls.Load(); n > 15 {
					t.Errorf("the member got %d requests during the outage, want at most 15", n)
				}

				hasLeader.Store(true)
				if err := c.call(t.Context(), own, other); err != nil {
					t.Fatal(err)
				}
				<-time.After(50 * time.Millisecond)
				if got := crowd.created.Load() == 1; got != c.releases {
					t.Fatalf("the watch has resumed: %v, want %v", got, c.releases)
				}
				if c.releases {
					<-recovered
				}
			})
		})
	}
}
