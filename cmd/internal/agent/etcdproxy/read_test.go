package etcdproxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/internal/testutil/must"
)

func (r *rig) localReads() int {
	return metric(r.proxy.cfg.Metrics, "muster_agent_etcd_local_reads_total")
}

func (r *rig) awaitCache(rev int64) {
	r.await("the cache is current", func() bool {
		c := r.proxy.Status().Copies[0]
		return c.Revision >= rev && c.AgeSeconds == 0
	})
}

// get reads a key with a serializable read. The result "stale" is true if the response has an age
// header.
func (r *rig) get(ctx context.Context, key string) (value string, stale bool, err error) {
	var header metadata.MD
	got, err := r.through.Range(ctx, &pb.RangeRequest{Key: []byte(key), Serializable: true}, grpc.Header(&header))
	for _, kv := range got.GetKvs() {
		value = string(kv.Value)
	}
	return value, len(header[ageHeader]) > 0, err
}

func (r *rig) wantRefusal(ctx context.Context, what string, want error) {
	r.Helper()
	_, _, err := r.get(ctx, "app/k")
	r.wantError(what, err, want)
}

func (r *rig) wantStale(ctx context.Context, key, want string) {
	r.Helper()
	if got, stale, err := r.get(ctx, key); got != want || !stale {
		r.Errorf("%s: got %q, with an age: %v, %v; want %q", key, got, stale, err, want)
	}
}

func TestCacheMatchesMemberAndReadsOwnWrites(t *testing.T) {
	r, rng := newRig(t, "k"), rand.New(rand.NewPCG(1, 1))
	r.awaitCache(1)
	key := func() []byte { return fmt.Appendf(nil, "%c%d", "kkkkkkkx"[rng.IntN(8)], rng.IntN(10)) }
	for range 400 {
		must.Get(r.through.DeleteRange(r.ctx, &pb.DeleteRangeRequest{Key: key()}))
		rev := must.Get(r.through.Put(r.ctx, &pb.PutRequest{Key: key(), Value: key()})).Header.Revision
		some := func() int64 { return int64(rng.IntN(6)/5) * max(1, rev-rng.Int64N(20)) }
		q := &pb.RangeRequest{
			Key: key(), RangeEnd: [][]byte{nil, key(), {'l'}, {'l'}, {0}}[rng.IntN(5)], Serializable: rng.IntN(8) > 0, Limit: rng.Int64N(5) - 1,
			SortOrder: pb.RangeRequest_SortOrder(rng.IntN(3)), SortTarget: pb.RangeRequest_SortTarget(rng.IntN(5)), Revision: some(),
			KeysOnly: rng.IntN(4) == 0, CountOnly: rng.IntN(8) == 0,
			MinModRevision: some(), MaxModRevision: some(), MinCreateRevision: some(), MaxCreateRevision: some(),
		}
		before := r.localReads()
		got, want := must.Get(r.through.Range(r.ctx, q)), must.Get(r.direct.Range(r.ctx, q))
		if !proto.Equal(got, want) {
			t.Fatalf("%v:\n got %v\nwant %v", q, got, want)
		}
		if !q.Serializable && r.localReads() != before {
			t.Fatalf("the cache answered the linearizable %v", q)
		}
	}
	if n := r.localReads(); n < 100 {
		t.Errorf("the cache answered only %d reads", n)
	}
}

func TestTheCacheShowsNothingWrittenAfterARevocation(t *testing.T) {
	r := newRig(t, "app/")
	r.awaitCache(r.put("app/k", "public"))
	r.wantRefusal(r.ctx, "anonymous while users are off", nil)
	r.enableUsers()
	r.awaitCache(r.put("app/k", "for users"))
	r.wantRefusal(r.ctx, "anonymous", rpctypes.ErrGRPCUserEmpty)
	alice, bob, before := r.as("alice"), r.as("bob"), r.localReads()
	r.wantRefusal(alice, "alice", nil)
	r.wantRefusal(bob, "bob", nil)
	if r.localReads() == before {
		t.Error("the cache answered neither")
	}
	r.revoke("alice")
	must.Get(r.direct.UserChangePassword(r.root, &pb.AuthUserChangePasswordRequest{Name: "bob", Password: "new"}))
	r.awaitCache(r.put("app/k", "secret"))
	r.wantRefusal(alice, "alice without her role", rpctypes.ErrGRPCPermissionDenied)
	r.wantRefusal(must.Get(r.logIn(r.through, "bob", "new")), "bob's new password", nil)
	r.wantRefusal(bob, "bob's old password", rpctypes.ErrGRPCInvalidAuthToken)
}

func TestPermittedReadsSurviveOutageAndRestart(t *testing.T) {
	r := newRig(t, "app/")
	r.enableUsers()
	alice, bob, eve := r.as("alice"), r.as("bob"), r.as("eve")
	r.revoke("bob")
	r.put("app/eve/k", "eve's")
	r.awaitCache(r.put("app/k", "v"))
	r.await("all accounts are confirmed again", func() bool {
		mayRead := func(ctx context.Context) error {
			return r.cfg.Callers.MayReadRange(tokenOf(ctx), []byte("app/eve/k"), nil)
		}
		return errors.Is(mayRead(bob), rpctypes.ErrGRPCPermissionDenied) && mayRead(alice) == nil && mayRead(eve) == nil
	})
	r.cutLink()
	r.await("answers have an age", func() bool { _, stale, _ := r.get(alice, "app/k"); return stale })
	r.wantStale(alice, "app/k", "v")
	r.wantRefusal(bob, "bob without his role", rpctypes.ErrGRPCPermissionDenied)

	r.stop()
	r.start()
	r.wantRefusal(alice, "a token from before the restart", rpctypes.ErrGRPCInvalidAuthToken)
	r.wantRefusal(r.ctx, "anonymous", rpctypes.ErrGRPCUserEmpty)
	alice, eve = r.as("alice"), r.as("eve")
	r.wantStale(alice, "app/k", "v")
	r.wantStale(eve, "app/eve/k", "eve's")
	r.wantRefusal(eve, "eve outside her prefix", rpctypes.ErrGRPCPermissionDenied)
	for login, want := range map[[2]string]error{
		{"alice", "eve's"}: rpctypes.ErrGRPCAuthFailed, {"bob", "bob's"}: authcache.ErrUnconfirmed, {"root", "root's"}: authcache.ErrUnconfirmed,
	} {
		_, err := r.logIn(r.through, login[0], login[1])
		r.wantError(login[0], err, want)
	}
	_, put := r.through.Put(alice, &pb.PutRequest{Key: []byte("app/k")})
	_, linearizable := r.through.Range(alice, &pb.RangeRequest{Key: []byte("app/k")})
	_, _, outside := r.get(alice, "other")
	for i, err := range []error{put, linearizable, outside} {
		if status.Code(err) != codes.Unavailable {
			t.Errorf("call %d without the cluster: %v", i, err)
		}
	}
	if saved := must.Get(os.ReadFile(r.cfg.path(accountsFile))); bytes.Contains(saved, []byte("alice's")) ||
		bytes.Contains(saved, []byte("bob\"")) {
		t.Errorf("the file holds %s", saved)
	}

	r.cut.Store(false)
	r.awaitCache(r.put("app/k", "new"))
	r.await("the agent's token is refused", func() bool { _, _, err := r.get(alice, "app/k"); return err != nil })
	if got, stale, err := r.get(r.as("alice"), "app/k"); got != "new" || stale {
		t.Errorf("with the cluster back: %q, with an age: %v, %v", got, stale, err)
	}
}

func TestDamagedOrExpiredCacheServesNoReads(t *testing.T) {
	r := newRig(t, "app/")
	r.awaitCache(r.put("app/k", "v"))
	r.wantRefusal(r.ctx, "with the cluster", nil)
	r.cutLink()
	restart := func(meanwhile func()) { r.stop(); meanwhile(); r.start() }
	restart(func() {})
	r.wantStale(r.ctx, "app/k", "v")
	file := r.cfg.path(accountsFile)
	whole := must.Get(os.ReadFile(file))
	restart(func() { os.WriteFile(file, bytes.Replace(whole, []byte("enabled"), []byte("enablex"), 1), 0o600) })
	r.wantRefusal(r.ctx, "damaged permissions", authcache.ErrUnconfirmed)
	restart(func() { os.WriteFile(file, whole, 0o600); r.cfg.MaxStale = 2 * time.Second })
	r.await("the cache is too old", func() bool { _, _, err := r.get(r.ctx, "app/k"); return status.Code(err) == codes.Unavailable })
	r.stop()
	if err := RemoveUnused(r.cfg.Dir, nil); err != nil || len(must.Get(os.ReadDir(r.cfg.Dir))) > 0 {
		t.Errorf("files are left: %v", err)
	}
}
