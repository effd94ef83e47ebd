package etcdproxy

import (
	"context"
	"errors"
	"os"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func (r *rig) expecting(history string) context.Context {
	return metadata.AppendToOutgoingContext(r.ctx, historyid.Key, history)
}

func (r *rig) memberHistory() string {
	var header metadata.MD
	must.Get(r.direct.AuthStatus(r.expecting(historyid.Query), &pb.AuthStatusRequest{}, grpc.Header(&header)))
	return header[historyid.Key][0]
}

func (r *rig) awaitAdoption() {
	r.Helper()
	want := r.memberHistory()
	r.await("the agent adopts the new history ID", func() bool { r.proxy.ping(r.ctx); return r.cfg.Client.History() == want })
}

func (r *rig) wantCompacted(s pb.Watch_WatchClient) {
	r.Helper()
	if got, err := s.Recv(); !got.GetCanceled() || got.CompactRevision == 0 || len(got.Events) > 0 {
		r.Fatalf("got %v, %v; want a cancellation for compaction", got, err)
	}
}

func TestTheProxySpeaksTheHistoryProtocolAsAMemberDoes(t *testing.T) {
	r := newRig(t, "app/")
	r.awaitCache(r.put("app/k", "v"))
	own := r.memberHistory()
	for name, call := range map[string]func(context.Context, stubs, ...grpc.CallOption) error{
		"put": func(ctx context.Context, s stubs, opts ...grpc.CallOption) error {
			_, err := s.Put(ctx, &pb.PutRequest{Key: []byte("k")}, opts...)
			return err
		},
		"failing call": func(ctx context.Context, s stubs, opts ...grpc.CallOption) error {
			_, err := s.Authenticate(ctx, &pb.AuthenticateRequest{Name: "a"}, opts...)
			return err
		},
		"read from the cache": func(ctx context.Context, s stubs, opts ...grpc.CallOption) error {
			_, err := s.Range(ctx, &pb.RangeRequest{Key: []byte("app/k"), Serializable: true}, opts...)
			return err
		},
		"keep-alive": func(ctx context.Context, s stubs, opts ...grpc.CallOption) (err error) {
			stream := must.Get(s.LeaseKeepAlive(ctx, opts...))
			stream.Send(&pb.LeaseKeepAliveRequest{ID: 1})
			for stream.CloseSend(); err == nil; {
				_, err = stream.Recv()
			}
			return err
		},
	} {
		for _, ctx := range []context.Context{r.ctx, r.expecting(historyid.Query), r.expecting(own), r.expecting("1-2"), r.expecting("garbage")} {
			type result struct {
				code codes.Code
				// whether the header and the trailer carry the member's history ID
				header, trailer bool
			}
			try := func(s stubs) result {
				var header, trailer metadata.MD
				code := status.Code(call(ctx, s, grpc.Header(&header), grpc.Trailer(&trailer)))
				has := func(md metadata.MD) bool { return len(md[historyid.Key]) == 1 && md[historyid.Key][0] == own }
				return result{code, has(header) && code != codes.InvalidArgument, has(trailer)}
			}
			if got, want := try(r.through), try(r.direct); got != want {
				md, _ := metadata.FromOutgoingContext(ctx)
				t.Errorf("%s with %v: got %+v; want %+v", name, md, got, want)
			}
		}
	}
	if header := must.Get(must.Get(r.through.Watch(r.expecting(own))).Header()); len(header[historyid.Key]) != 1 {
		t.Errorf("an idle stream has the header %v", header)
	}
}

func TestAWriteForALostHistoryIsNotExecutedInTheNewOne(t *testing.T) {
	r := newRig(t)
	r.awaitAdoption()
	old := r.memberHistory()
	r.bootstrap()
	r.dropLink() // drop the connection, so that the call below tells the agent the new history ID
	var trailer metadata.MD
	r.await("the write is refused", func() bool {
		_, err := r.through.Put(r.expecting(old), &pb.PutRequest{Key: []byte("k")}, grpc.Trailer(&trailer))
		return status.Code(err) != codes.Unavailable
	})
	if got := trailer[historyid.Key]; len(got) != 1 || got[0] != r.memberHistory() {
		t.Errorf("the trailer is %v", trailer)
	}
	if must.Get(r.direct.Range(r.ctx, &pb.RangeRequest{Key: []byte("k")})).Count != 0 {
		t.Error("the write was executed")
	}
}

func TestClientThatSeesNewHistoryFirstIsNotRejected(t *testing.T) {
	r := newRig(t, "app/")
	r.awaitCache(r.put("app/k", "old"))
	r.wantRefusal(r.ctx, "before the bootstrap", nil)
	r.cutLink()
	r.bootstrap()
	r.put("app/k", "new")
	ctx := r.expecting(r.memberHistory())
	r.wantRefusal(ctx, "while the agent is cut off", errNoResponse)
	r.cut.Store(false)
	r.await("the read succeeds", func() bool {
		got, _, err := r.get(ctx, "app/k")
		if got != "new" && status.Code(err) != codes.Unavailable {
			t.Fatalf("got %q, %v", got, err)
		}
		return err == nil
	})
}

func TestWatchesOfALostHistoryEndAsCompacted(t *testing.T) {
	r := newRig(t)
	for range 5 {
		r.put("other", "")
	}
	first, _ := r.watch(r.ctx, 0)
	second, _ := r.watch(r.ctx, 0)
	aware, _ := r.watch(r.expecting(r.memberHistory()), 0)
	renewals := must.Get(r.through.LeaseKeepAlive(r.ctx))
	renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1})
	must.Get(renewals.Recv())
	r.bootstrap()
	r.dropLink()
	r.wantCompacted(first)
	r.wantCompacted(second)
	_, err := aware.Recv()
	if code := status.Code(err); code != codes.Unavailable && code != codes.FailedPrecondition {
		t.Errorf("the watch of a client that sends a history ID: %v", err)
	}
	_, err = renewals.Recv()
	r.wantError("a keep-alive stream", err, errOtherCluster)

	// The stream stays usable with the new cluster, whose revisions are lower.
	first.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("app/k")}))
	must.Get(first.Recv())
	rev := r.put("app/k", "new")
	r.wantEvents(first, rev, rev)
	first.Send(progressRequest)
	if got := must.Get(first.Recv()).Header.Revision; got != rev {
		t.Errorf("progress at revision %d; want %d", got, rev)
	}
	r.awaitMemberWatches(1)
}

func TestAWatchResumedAfterAnOutageLearnsOfANewHistory(t *testing.T) {
	r := newRig(t)
	s, _ := r.watch(r.ctx, 0)
	outage := func(meanwhile func()) (next int64) {
		rev := r.put("app/k", "")
		r.wantEvents(s, rev, rev)
		r.cutLink()
		if _, err := s.Recv(); status.Code(err) != codes.Unavailable {
			t.Fatalf("without the cluster: %v", err)
		}
		meanwhile()
		r.cut.Store(false)
		r.awaitAdoption()
		s, _ = r.watch(r.ctx, rev+1)
		return rev + 1
	}
	outage(func() {})
	next := outage(r.bootstrap)
	r.wantCompacted(s)
	for r.put("other", "") < next {
	}
	s, _ = r.watch(r.ctx, next) // simulates a client that has listed its keys again
	rev := r.put("app/k", "")
	r.wantEvents(s, rev, rev)
}

func TestTheSDKNoticesANewHistoryThroughTheProxy(t *testing.T) {
	r := newRig(t)
	client := must.Get(sdk.Open(r.ctx, sdk.Config{Endpoints: []string{r.addr}}))
	defer client.Close()
	rev := must.Get(client.Put(r.ctx, "k", nil)).Header.Revision
	if got := client.History(); got != r.memberHistory() {
		t.Fatalf("the client is bound to %q", got)
	}
	for _, err := range client.Watch(r.ctx, "k", sdk.WithRev(rev)) {
		if err != nil {
			if !errors.Is(err, sdk.ErrOtherCluster) {
				t.Errorf("the watch ended with %v", err)
			}
			break
		}
		if client.History() == r.memberHistory() {
			r.bootstrap()
			r.dropLink()
		}
	}
	must.Get(client.Put(r.ctx, "k", nil))
	if client.History() != r.memberHistory() {
		t.Errorf("the client is still bound to %q", client.History())
	}
}

func TestCachesAndAccountsFromBeforeARestoreAreNotUsed(t *testing.T) {
	r := newRig(t, "app/")
	r.enableUsers()
	r.as("alice")
	r.awaitCache(r.put("app/k", "old"))
	r.stop()
	accounts, copied := r.cfg.path(accountsFile), r.cfg.path(copyName("app/"))
	oldAccounts, oldCopy := must.Get(os.ReadFile(accounts)), must.Get(os.ReadFile(copied))
	r.start()

	r.bootstrap()
	r.enableUsers() // repeating the setup gives the new cluster the same auth revision
	rev := r.put("app/k", "new")
	r.dropLink()
	r.awaitAdoption()
	bob := r.as("bob")
	if got, _, err := r.get(bob, "app/k"); got != "new" {
		t.Errorf("after the adoption: %q, %v", got, err)
	}
	r.awaitCache(rev)
	r.cutLink()
	restart := func(file string, old []byte) {
		r.stop()
		if file != "" {
			must.Get(0, os.WriteFile(file, old, 0o600))
		}
		r.start()
	}
	restart("", nil)
	_, err := r.logIn(r.through, "alice", "alice's")
	r.wantError("a login that only the lost history accepted", err, authcache.ErrUnconfirmed)
	r.wantStale(r.as("bob"), "app/k", "new")

	// A crash can leave the old cluster's cache files next to the new binding file.
	restart(copied, oldCopy)
	if got, _, err := r.get(r.as("bob"), "app/k"); status.Code(err) != codes.Unavailable {
		t.Errorf("with the old cache: %q, %v", got, err)
	}
	if c := r.proxy.Status().Copies[0]; !c.Obsolete && c.Revision != 0 {
		t.Errorf("the status of the old cache is %+v", c)
	}
	restart(accounts, oldAccounts)
	_, err = r.logIn(r.through, "alice", "alice's")
	r.wantError("a login with the old accounts", err, authcache.ErrUnconfirmed)
	r.wantError("a read with the old accounts", r.cfg.Callers.MayReadRange("", nil, nil), authcache.ErrUnconfirmed)
}
