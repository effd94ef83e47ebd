package hub_test

import (
	"context"
	"flag"
	"fmt"
	"iter"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/hub"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

var crowdFlag = flag.Int("followers", 1000, "the number of followers of the popular service in BenchmarkFanOut")

// A memorySource is a registry with one service, whose changes come from a channel.
type memorySource struct {
	instances []registry.Instance
	rev       atomic.Int64
	changes   chan sdk.WatchBatch
}

func (s *memorySource) List(_ context.Context, fn func(sdk.KV)) (int64, error) {
	for _, in := range s.instances {
		fn(sdk.KV{Key: in.Ref().InstanceKey(), Value: in.Encode(), ModRevision: 1})
	}
	return s.rev.Load(), nil
}

func (s *memorySource) Revision(context.Context) (int64, error) { return s.rev.Load(), nil }

func (s *memorySource) Watch(ctx context.Context, _ int64, _ <-chan struct{}) iter.Seq2[sdk.WatchBatch, error] {
	return func(yield func(sdk.WatchBatch, error) bool) {
		for {
			select {
			case b := <-s.changes:
				if !yield(b, nil) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

func (s *memorySource) change() {
	rev, in := s.rev.Add(1), s.instances[0]
	in.Version = fmt.Sprint(rev)
	kv := sdk.KV{Key: in.Ref().InstanceKey(), Value: in.Encode(), ModRevision: rev}
	s.changes <- sdk.WatchBatch{Header: sdk.Header{Revision: rev}, Events: []sdk.Event{{KV: kv}}}
}

// BenchmarkFanOut measures the time from one change in the catalog's source until each follower has
// decoded it. Every follower has its own loopback connection, in this process and without TLS. Run
// it with a fixed count, such as -benchtime=10x, because it pauses between changes.
func BenchmarkFanOut(b *testing.B) {
	for _, size := range []struct{ instances, followers int }{{20, 20}, {5000, 20}, {20, *crowdFlag}} {
		b.Run(fmt.Sprintf("instances=%d/followers=%d", size.instances, size.followers), func(b *testing.B) {
			source := &memorySource{instances: fleet(size.instances, 200), changes: make(chan sdk.WatchBatch)}
			source.rev.Store(1)
			addr := serveSource(b, source)
			arrivals := make(chan time.Time, size.followers)
			goroutines := runtime.NumGoroutine()
			for range size.followers {
				go receiveUpdates(b, addr, arrivals)
			}
			for range size.followers {
				<-arrivals
			}
			goroutines = runtime.NumGoroutine() - goroutines
			var delays []time.Duration
			b.ReportAllocs()
			for b.Loop() {
				b.StopTimer()
				time.Sleep(600 * time.Millisecond) // the change must be an isolated one
				b.StartTimer()
				began := time.Now()
				source.change()
				for range size.followers {
					delays = append(delays, (<-arrivals).Sub(began))
				}
			}
			slices.Sort(delays)
			b.ReportMetric(delays[len(delays)*99/100].Seconds()*1000, "p99-ms")
			b.ReportMetric(float64(goroutines)/float64(size.followers), "goroutines/follower")
		})
	}
}

func serveSource(b *testing.B, source *memorySource) (addr string) {
	b.Helper()
	h := hub.New()
	c, err := catalog.Open(b.Context(), catalog.Config{Source: source, OnChange: h.Changed})
	must.Do(b, err)
	_, err = c.WaitSynced(b.Context())
	must.Do(b, err)
	l, err := new(net.ListenConfig).Listen(b.Context(), "tcp", "127.0.0.1:0")
	must.Do(b, err)
	server := grpc.NewServer(grpc.ReadBufferSize(0), grpc.InitialWindowSize(64<<10), grpc.InitialConnWindowSize(1<<20))
	h.Register(server)
	var running sync.WaitGroup
	running.Go(func() { _ = server.Serve(l) })
	running.Go(func() { h.Run(b.Context(), c, remoteMember{revision: source.Revision}) })
	b.Cleanup(func() {
		server.Stop()
		running.Wait()
		_ = c.Close()
	})
	return l.Addr().String()
}

// receiveUpdates follows web, and reports when each frame with an update arrives.
func receiveUpdates(b *testing.B, addr string, arrivals chan<- time.Time) {
	ctx := b.Context()
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithReadBufferSize(4<<10), grpc.WithInitialWindowSize(1<<20), grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	s, err := follow.Open(ctx, conn)
	if err == nil {
		err = s.Send(follow.Request{Subscribe: []follow.Subscription{{Topic: web}}})
	}
	for err == nil {
		var f follow.Frame
		if f, err = s.Recv(); len(f.Updates) > 0 {
			arrivals <- time.Now()
		}
	}
	if ctx.Err() == nil {
		panic(err) // the benchmark would wait forever
	}
}
