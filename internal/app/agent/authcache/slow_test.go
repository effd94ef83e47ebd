package authcache

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/historyid"
)

func TestSlowClusterIsStillQueriedForNewCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay, version atomic.Int64
		c := New(Config{
			File: filepath.Join(t.TempDir(), "permits"), Logger: slog.New(slog.DiscardHandler),
			AuthStatus: func(context.Context) (*pb.AuthStatusResponse, error) {
				<-time.After(time.Duration(delay.Load()))
				return &pb.AuthStatusResponse{Enabled: true}, nil
			},
			History: func() historyid.ID { return historyid.ID{} },
			Version: version.Load,
		})
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		wg.Go(func() { c.Run(ctx) })
		synctest.Wait()

		delay.Store(int64(fallbackTimeout * 3 / 2))
		version.Add(1)
		newcomer := &Caller{Token: "new", Ask: func(context.Context, Question) error { return nil }}
		if err := c.Check(ctx, newcomer, Question{Key: "/a"}); err != nil {
			t.Errorf("got %v; want the cluster's permission", err)
		}
	})
}
