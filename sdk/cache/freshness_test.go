package cache_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

func openClient(t *testing.T, dial func(context.Context, string) (net.Conn, error)) *sdk.Client {
	t.Helper()
	c, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"a:1"}, Dial: dial})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestNewHistoryIsListedAndSaved(t *testing.T) {
	file := filepath.Join(t.TempDir(), "copy")
	synctest.Test(t, func(t *testing.T) {
		var n membertest.Network
		old, fresh := membertest.Open(t), membertest.Open(t)
		put(t, old.Client(t), "k", "old")
		put(t, fresh.Client(t), "k", "new")
		put(t, fresh.Client(t), "other", "")
		n.Set("a:1", old)
		client := openClient(t, n.Dial)
		c := open(t, cache.Config{Client: client, Prefix: "k", File: file})
		if v := wait(t, c, 2); v.History() != old.View().History.String() {
			t.Errorf("History() = %q", v.History())
		}
		n.Set("a:1", fresh)
		put(t, client, "other", "")
		if stale := c.Staleness(); stale == 0 && value(c.View()) == "old" {
			t.Error("data from before the restore is reported as current")
		}
		if v := wait(t, c, 1); value(v) != "new" {
			t.Errorf("Wait returned %q", value(v))
		}
		pass(time.Second)
		if c.Staleness() != 0 {
			t.Errorf("stale for %v after the listing", c.Staleness())
		}
		c.Close()
		again := open(t, cache.Config{Source: &script{away: true}, Prefix: "k", File: file})
		if v := again.View(); value(v) != "new" || v.History() != fresh.View().History.String() {
			t.Errorf("the file has %q of history %q", value(v), v.History())
		}
	})
}

// stalledStore serves reads, but its watches deliver nothing.
type stalledStore struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	rev atomic.Int64
}

func (s *stalledStore) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	rev := s.rev.Load()
	return &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: rev}, Kvs: []*mvccpb.KeyValue{{Key: []byte("k"), ModRevision: rev}}}, nil
}

func (*stalledStore) Watch(s pb.Watch_WatchServer) error {
	<-s.Context().Done()
	return nil
}

func TestStuckWatchIsStaleAndListedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, l := new(stalledStore), bufconn.Listen(1<<16)
		store.rev.Store(5)
		server := grpc.NewServer(grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second}))
		pb.RegisterKVServer(server, store)
		pb.RegisterWatchServer(server, store)
		go func() { _ = server.Serve(l) }()
		t.Cleanup(server.Stop)
		c := open(t, cache.Config{Client: openClient(t, func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) })})
		pass(time.Minute)
		if c.Staleness() != 0 {
			t.Errorf("stale for %v while nothing changes", c.Staleness())
		}
		store.rev.Store(6)
		pass(2 * cache.DefaultPingInterval)
		if c.Staleness() != 2*cache.DefaultPingInterval {
			t.Errorf("stale for %v with a stuck watch, want the time since the change", c.Staleness())
		}
		pass(30 * time.Second)
		if c.Staleness() != 0 || c.View().Rev() != 6 {
			t.Errorf("later: revision %d, stale for %v", c.View().Rev(), c.Staleness())
		}
	})
}

func TestWritesOutsidePrefixKeepCacheCurrent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := membertest.Open(t).Client(t)
		c := open(t, cache.Config{Client: client, Prefix: "k"})
		wait(t, c, 0)
		for range 40 {
			put(t, client, "other", "")
			pass(time.Second)
			if c.Staleness() != 0 {
				t.Fatalf("stale for %v", c.Staleness())
			}
		}
	})
}

// ageAfterCrash returns the age and content that a restarted program would read from the file if
// its writer were killed now.
func ageAfterCrash(t *testing.T, file string) (age time.Duration, content string) {
	t.Helper()
	c := open(t, cache.Config{Source: &script{away: true}, File: crashCopy(t, file)})
	defer c.Close()
	return c.Staleness(), value(c.View())
}

func TestFileRecordsItsAge(t *testing.T) {
	file := filepath.Join(t.TempDir(), "copy")
	synctest.Test(t, func(t *testing.T) {
		store := &script{rev: 5, value: "v"}
		cfg := cache.Config{Source: store, File: file}
		c := open(t, cfg)
		check := func(when string, least, most time.Duration, want string) {
			t.Helper()
			if age, got := ageAfterCrash(t, file); age < least || age > most || got != want {
				t.Errorf("%s: the file has %q, %v old; want %q, %v to %v old", when, got, age, want, least, most)
			}
		}
		pass(3 * time.Second)
		check("after the first listing", 0, 3*time.Second, "v")
		pass(40 * time.Second)
		check("before a confirmation is due", 40*time.Second, time.Minute, "v")
		pass(10 * time.Minute)
		check("after quiet minutes", 0, 70*time.Second, "v")
		c.Close()
		check("after Close", 0, cache.DefaultPingInterval, "v")

		c = open(t, cfg)
		pass(time.Second)
		store.set(true, 5, "v")
		pass(time.Hour)
		if c.Staleness() < time.Hour {
			t.Errorf("stale for %v after an hour's outage", c.Staleness())
		}
		c.Close()
		check("after an outage", time.Hour, time.Hour+time.Minute, "v")
		c = open(t, cfg)
		pass(time.Minute)
		c.Close()
		check("after a run without the store", time.Hour+time.Minute, time.Hour+2*time.Minute, "v")
		pass(cache.DefaultMaxAge - 2*time.Hour)
		check("within MaxAge", 22*time.Hour, cache.DefaultMaxAge, "v")
		pass(time.Hour)
		check("beyond MaxAge", 0, time.Second, "nothing")
	})
}

func TestRolledBackStoreIsListedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &script{rev: 100, value: "old"}
		c := open(t, cache.Config{Source: store})
		wait(t, c, 100)
		store.set(false, 50, "rolled back")
		pass(cache.DefaultPingInterval)
		if value(c.View()) != "rolled back" || c.Staleness() != 0 {
			t.Errorf("got %q, stale for %v", value(c.View()), c.Staleness())
		}
	})
}

type nopMirror struct{}

func (nopMirror) Begin(bool)      {}
func (nopMirror) Apply(sdk.Event) {}
func (nopMirror) Commit(int64)    {}

func TestFileProblemsAreReportedUntilRepaired(t *testing.T) {
	file := filepath.Join(t.TempDir(), "copy")
	if err := os.WriteFile(file, []byte("garbage"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Join(file+".tmp", "obstacle"), 0o700); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		f, err := cache.Follow(t.Context(), cache.Config{Source: &script{rev: 5}, File: file}, nopMirror{})
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		for _, step := range [][2]string{{"not up to date", ".tmp"}, {"has been renamed", ".unusable"}} {
			pass(5 * time.Second)
			if err := f.FileError(); err == nil || !strings.Contains(err.Error(), step[0]) {
				t.Errorf("got %v, want %q", err, step[0])
			}
			if err := os.RemoveAll(file + step[1]); err != nil {
				t.Fatal(err)
			}
		}
		if err := f.FileError(); err != nil {
			t.Errorf("after the repair: %v", err)
		}
	})
}
