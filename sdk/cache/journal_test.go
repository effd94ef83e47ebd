package cache_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// crashCopy copies a cache's files as they are now, and returns the name of the copy.
func crashCopy(t *testing.T, file string) string {
	t.Helper()
	to := filepath.Join(t.TempDir(), "crashed")
	for _, suffix := range []string{"", cachefile.JournalSuffix} {
		if data, err := os.ReadFile(file + suffix); suffix == "" || !errors.Is(err, fs.ErrNotExist) {
			must.Do(t, errors.Join(err, os.WriteFile(to+suffix, data, 0o600)))
		}
	}
	return to
}

// A rig is a member with keys under "k/", and a file for caching them.
type rig struct {
	*testing.T
	member   *membertest.Member
	writer   *sdk.Client
	file     string
	received atomic.Int64 // bytes received by the client of the last cache
	client   *sdk.Client
}

// withRig runs f with a fake clock. Each key has 200 bytes.
func withRig(t *testing.T, keys int, f func(*rig)) {
	t.Helper()
	t.Parallel()
	file := filepath.Join(t.TempDir(), "copy")
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, member: membertest.Open(t), file: file}
		r.writer = r.member.Client(t)
		r.fill(keys, "v")
		f(r)
	})
}

func keyName(i int) string { return fmt.Sprintf("k/%05d", i) }

func (r *rig) fill(keys int, letter string) {
	for i := 0; i < keys; i += 100 {
		var txn sdk.Txn
		for k := i; k < min(keys, i+100); k++ {
			txn.Then = append(txn.Then, sdk.OpPut(keyName(k), []byte(strings.Repeat(letter, 200))))
		}
		_, err := r.writer.Txn(r.Context(), txn)
		must.Do(r, err)
	}
}

func (r *rig) remove(from, to int) {
	_, err := r.writer.Delete(r.Context(), keyName(from), sdk.WithRange(keyName(to)))
	must.Do(r, err)
}

func (r *rig) compact() { must.Do(r, r.writer.Compact(r.Context(), put(r.T, r.writer, "other", ""))) }

type countingConn struct {
	net.Conn
	n *atomic.Int64
}

func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.n.Add(int64(n))
	return n, err
}

// start opens a cache with a new client, and waits until it equals the store.
func (r *rig) start() *cache.Cache {
	r.Helper()
	if r.client != nil {
		must.Do(r, r.client.Close())
	}
	r.received.Store(0)
	r.client = openClient(r.T, func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := r.member.Dial(ctx, addr)
		return countingConn{conn, &r.received}, err
	})
	c := open(r.T, cache.Config{Client: r.client, Prefix: "k/", File: r.file})
	r.wantCurrent(c)
	return c
}

func (r *rig) stored() ([]sdk.KV, int64) {
	got, err := r.writer.Get(r.Context(), "k/", sdk.WithPrefix())
	must.Do(r, err)
	return got.KVs, got.Header.Revision
}

func (r *rig) wantCurrent(c *cache.Cache) {
	r.Helper()
	want, rev := r.stored()
	if got := slices.Collect(wait(r.T, c, rev).List("")); !sameKeys(got, want) {
		r.Fatalf("the cache has %d keys that differ from the store's %d", len(got), len(want))
	}
}

func (r *rig) wantSaved() {
	r.Helper()
	want, _ := r.stored()
	if _, got, err := cachefile.Read(r.file, "k/"); err != nil || !sameKeys(got, want) {
		r.Fatalf("the file has %d keys that differ from the store's %d: %v", len(got), len(want), err)
	}
}

func sameKeys(a, b []sdk.KV) bool {
	return slices.EqualFunc(a, b, func(x, y sdk.KV) bool {
		return x.Key == y.Key && string(x.Value) == string(y.Value) && x.ModRevision == y.ModRevision &&
			x.CreateRevision == y.CreateRevision && x.Version == y.Version && x.Lease == y.Lease
	})
}

func (r *rig) base() os.FileInfo {
	info, err := os.Stat(r.file)
	must.Do(r, err)
	return info
}

func TestRestartDownloadsOnlyDifferences(t *testing.T) {
	withRig(t, 2500, func(r *rig) { // enough keys for a listing that is streamed and spooled
		r.start().Close()
		for _, step := range []struct {
			name   string
			change func()
		}{
			{"nothing", func() {}},
			{"other keys", func() { put(r.T, r.writer, "other", strings.Repeat("x", 100_000)) }},
			{"compaction", r.compact},
			{"puts", func() { put(r.T, r.writer, keyName(7), "new"); put(r.T, r.writer, "k/", "first") }},
			{"as many created as deleted", func() { r.remove(1200, 1201); put(r.T, r.writer, "k/z", "last"); r.compact() }},
			{"created again", func() { r.remove(60, 70); put(r.T, r.writer, keyName(64), "again"); r.remove(2499, 2500) }},
		} {
			step.change()
			r.start().Close()
			if n := r.received.Load(); n > 15_000 {
				r.Errorf("%s: downloaded %d bytes", step.name, n)
			}
		}
		r.wantSaved()
	})
}

func TestResumedCacheFollowsTheModel(t *testing.T) {
	withRig(t, 300, func(r *rig) {
		rnd := rand.New(rand.NewPCG(1, 1))
		change := func() {
			for range rnd.IntN(4) {
				switch i := rnd.IntN(320); rnd.IntN(8) {
				case 0:
					r.compact()
				case 1:
					r.fill(i, "w")
				case 2, 3, 4:
					r.remove(i, i+1+rnd.IntN(1+rnd.IntN(200)))
				default:
					put(r.T, r.writer, keyName(i), fmt.Sprint(rnd.Int()))
				}
			}
		}
		for range 25 {
			c := r.start()
			for range 2 {
				change()
				pass(time.Duration(rnd.IntN(3)) * time.Second)
			}
			r.wantCurrent(c)
			if rnd.IntN(2) == 0 {
				pass(2 * time.Second)
				r.wantSaved()
				r.file = crashCopy(r.T, r.file)
			}
			c.Close()
			change()
		}
	})
}

func TestFileOfAnotherHistoryIsNotResumed(t *testing.T) {
	withRig(t, 100, func(r *rig) {
		// Each replacement ends with other values at the revisions that the file knows.
		diverge := func(value string, replace func()) {
			put(r.T, r.writer, keyName(1), "lost")
			r.start().Close()
			replace()
			r.writer = r.member.Client(r.T)
			for range 3 {
				put(r.T, r.writer, "other", value)
			}
			r.start().Close()
			r.wantSaved()
		}
		backup := r.member.View()
		diverge("restored", func() { r.member.Replace(r.T, backup, restore.Options{}) })
		clone := r.member.Clone(r.T)
		diverge("rolled back with the same history ID", func() { r.member = clone })

		put(r.T, r.writer, keyName(2), "newest")
		r.start().Close()
		head, keys, err := cachefile.ReadAny(r.file)
		must.Do(r, err)
		keys[0].Value = []byte("wrong")
		for _, history := range []uint64{0, head.History.History + 1} {
			head.History.History = history
			_, err = cachefile.Write(r.file, head, slices.Values(keys))
			must.Do(r, err)
			r.start().Close()
		}
	})
}

func TestFileIsNotResumedWithoutPermission(t *testing.T) {
	withRig(t, 10, func(r *rig) {
		r.start().Close()
		root := r.member.EnableAuth(r.T, "eve")
		membertest.Grant(r.T, root, "eve", authpb.Permission_READ, "k/0000")
		c := open(r.T, cache.Config{Client: r.member.Login(r.T, "eve"), Prefix: "k/", File: r.file})
		if _, err := c.Wait(r.Context(), 1); !errors.Is(err, sdk.ErrPermissionDenied) || c.Staleness() == 0 {
			r.Errorf("got %v, stale for %v", err, c.Staleness())
		}
	})
}

func TestBaseIsRewrittenOnlyWhenOutgrown(t *testing.T) {
	withRig(t, 500, func(r *rig) {
		c := r.start()
		pass(3 * time.Second)
		base := r.base()
		pass(11 * time.Minute)
		if journal, err := os.Stat(r.file + cachefile.JournalSuffix); err != nil || journal.Size() > 400 {
			r.Errorf("the journal of an idle cache: %+v, %v", journal, err)
		}
		for i, letter := range []string{"a", "b", "c"} {
			if !os.SameFile(base, r.base()) {
				r.Fatalf("rewritten after %d changes of each key", i)
			}
			r.fill(500, letter)
			pass(3 * time.Second)
			r.wantSaved()
		}
		if _, err := os.Stat(r.file + cachefile.JournalSuffix); err == nil || c.FileErrorForTest() != nil {
			r.Error("the journal was not merged")
		}
	})
}

func TestLostFileIsReplaced(t *testing.T) {
	withRig(t, 2000, func(r *rig) {
		obstacle := filepath.Join(r.file+".tmp", "obstacle")
		must.Do(r, os.MkdirAll(obstacle, 0o700))
		c := r.start()
		listed := r.received.Load()
		pass(time.Minute)
		if c.FileErrorForTest() == nil || r.received.Load() > listed+10_000 {
			r.Errorf("with a failing disk: %v after %d more bytes", c.FileErrorForTest(), r.received.Load()-listed)
		}
		for _, path := range []string{r.file + ".tmp", r.file} {
			must.Do(r, os.RemoveAll(path))
			put(r.T, r.writer, keyName(1), path)
			pass(20 * time.Second)
			r.wantSaved()
			must.Do(r, c.FileErrorForTest())
		}
	})
}

// A relay forwards reads to a member. Its streams end with an error after a number of parts.
type relay struct {
	pb.UnimplementedKVServer
	kv             pb.KVClient
	parts          int
	err            error
	pages, streams atomic.Int64
	afterPage      func()
}

func (p *relay) Range(ctx context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	p.pages.Add(1)
	defer p.afterPage()
	return p.kv.Range(ctx, req)
}

func (p *relay) RangeStream(req *pb.RangeRequest, out pb.KV_RangeStreamServer) error {
	p.streams.Add(1)
	in, err := p.kv.RangeStream(out.Context(), req)
	for n := 0; err == nil && n < p.parts; n++ {
		var part *pb.RangeStreamResponse
		if part, err = in.Recv(); err == nil {
			err = out.Send(part)
		}
	}
	return p.err
}

type listedKeys struct {
	keys map[string]int64
	done chan int64
}

func (l listedKeys) Begin(bool)         {}
func (l listedKeys) Apply(ev sdk.Event) { l.keys[ev.KV.Key] += ev.KV.ModRevision }
func (l listedKeys) Commit(rev int64)   { l.done <- rev }

func TestListingUnderWritesHasOneRevision(t *testing.T) {
	withRig(t, 2500, func(r *rig) {
		for _, c := range []struct {
			name           string
			parts          int
			err            error
			pages, streams int64
		}{
			{"streamed", 100, nil, 1, 1},
			{"no streams", 0, status.Error(codes.Unimplemented, "unknown method"), 2, 1},
			{"broken stream", 1, status.Error(codes.Internal, "reset"), 2, 1},
		} {
			p := &relay{kv: pb.NewKVClient(r.writer.Conn()), parts: c.parts, err: c.err}
			p.afterPage = func() { _, _ = r.writer.Put(r.Context(), keyName(2400), nil) }
			listener, server := bufconn.Listen(1<<20), grpc.NewServer()
			pb.RegisterKVServer(server, p)
			go func() { _ = server.Serve(listener) }()
			stored, _ := r.stored()
			want := map[string]int64{}
			for _, kv := range stored {
				want[kv.Key] = kv.ModRevision
			}
			client := openClient(r.T, func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) })
			got := listedKeys{map[string]int64{}, make(chan int64, 8)}
			f, err := cache.Follow(r.Context(), cache.Config{Client: client, Prefix: "k/", MinBackoff: time.Hour}, got)
			must.Do(r, err)
			<-got.done
			f.Close()
			server.Stop()
			if calls := []int64{p.pages.Load(), p.streams.Load()}; !maps.Equal(got.keys, want) || !reflect.DeepEqual(calls, []int64{c.pages, c.streams}) {
				r.Errorf("%s: %d keys after %v pages and streams", c.name, len(got.keys), calls)
			}
		}
	})
}
