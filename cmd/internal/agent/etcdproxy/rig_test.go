package etcdproxy

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// rig is a real member and a proxy, with a link between them that a test can cut.
type rig struct {
	*testing.T
	ctx, root       context.Context
	member, addr    string
	memberMetrics   *prometheus.Registry
	cfg             Config
	proxy           *Proxy
	direct, through stubs
	cut             atomic.Bool
	target          atomic.Pointer[string] // the address that the proxy's connections reach
	user            string                 // the user that the proxy logs in as
	bindingFile     string
	link            atomic.Pointer[net.Conn]
	services        []func(grpc.ServiceRegistrar) // added to the member by the next bootstrap
	streams         uint32                        // if set, the next member's limit of streams per connection
}

type stubs struct {
	pb.KVClient
	pb.WatchClient
	pb.LeaseClient
	pb.AuthClient
	conn *grpc.ClientConn
}

func newRig(t *testing.T, prefixes ...string) *rig {
	slot.Parallel(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	r := &rig{T: t, ctx: ctx, user: "root", bindingFile: filepath.Join(t.TempDir(), "binding")}
	r.cfg = Config{Prefixes: prefixes, Dir: t.TempDir(), MaxStale: time.Hour, MaxRequestBytes: 2 << 20, Logger: slog.New(slog.DiscardHandler)}
	r.cfg.Budget = budget.New(1 << 30)
	r.bootstrap()
	r.start()
	t.Cleanup(r.stop)
	return r
}

// bootstrap starts a new cluster and directs the proxy's next connection to it.
func (r *rig) bootstrap() {
	cfg := server.Default()
	cfg.DataDir, cfg.UnsafeNoFsync, cfg.BcryptCost = r.TempDir(), true, 4
	cfg.ListenClientURLs, cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	cfg.Logger, cfg.Registry = r.cfg.Logger, prometheus.NewRegistry()
	cfg.WatchProgressNotifyInterval = 500 * time.Millisecond
	cfg.Services = r.services
	cfg.MaxConcurrentStreams = cmp.Or(r.streams, cfg.MaxConcurrentStreams)
	s := must.Get(server.Open(r.ctx, cfg))
	r.Cleanup(func() { s.Close(context.WithoutCancel(r.ctx)) })
	<-s.Ready()
	r.root, r.member, r.memberMetrics = r.ctx, strings.TrimPrefix(s.ClientURLs()[0], "http://"), cfg.Registry
	r.direct = r.dial(r.member)
	r.target.Store(new(r.member))
}

func (r *rig) dial(addr string) stubs {
	c := must.Get(grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32))))
	r.Cleanup(func() { c.Close() })
	return stubs{pb.NewKVClient(c), pb.NewWatchClient(c), pb.NewLeaseClient(c), pb.NewAuthClient(c), c}
}

// start starts a proxy that reuses the previous proxy's binding file.
func (r *rig) start() {
	r.cfg.Client = must.Get(sdk.Open(r.ctx, sdk.Config{
		Internal: clientinfo.Options{
			Binding: binding.New(binding.Config{Policy: binding.Strict, File: r.bindingFile}),
			Dial:    relaylimit.DialOptions(r.cfg.Budget),
		},
		Endpoints: []string{"member:1"}, Username: r.user, Password: r.user + "'s",
		Dial: func(context.Context, string) (net.Conn, error) {
			if r.cut.Load() {
				return nil, errors.New("the link is cut")
			}
			c, err := net.Dial("tcp", *r.target.Load())
			if err == nil {
				r.link.Store(&c)
			}
			return c, err
		},
	}))
	bound := binding.Of(r.cfg.Client.Conn())
	r.cfg.Callers = authcache.NewCallers(authcache.Config{
		AuthStatus: func(ctx context.Context) (*pb.AuthStatusResponse, error) {
			return r.direct.AuthStatus(ctx, &pb.AuthStatusRequest{})
		},
		History: func() historyid.ID { return bound.Current().History }, Version: func() int64 { return 0 }, Logger: r.cfg.Logger,
	}, r.cfg.Client, authcache.DefaultUser{})
	r.proxy = must.Get(Open(r.ctx, r.cfg))
	l := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	r.proxy.Serve(l, Port{Plain: true})
	r.addr = l.Addr().String()
	r.through = r.dial(r.addr)
}

// confirmDirectly makes the agent read the epoch as its HTTP ports do, even if the link is cut.
func (r *rig) confirmDirectly() {
	ctx, cancel := context.WithCancel(r.ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { r.cfg.Callers.Run(ctx) })
	_, before := r.proxy.local.accounts.LastReading()
	_ = r.cfg.Callers.MayRead(ctx, "app/")
	r.await("the epoch is read", func() bool { _, at := r.proxy.local.accounts.LastReading(); return at.After(before) })
}

func tokenOf(ctx context.Context) string {
	md, _ := metadata.FromOutgoingContext(ctx)
	return md["token"][0]
}

func (r *rig) stop() {
	r.proxy.Close()
	r.cfg.Client.Close()
}

func (r *rig) dropLink() {
	if c := r.link.Load(); c != nil {
		(*c).Close()
	}
}

func (r *rig) cutLink() {
	r.cut.Store(true)
	r.dropLink()
}

// enableUsers enables authentication. It grants app/ to alice and bob, and app/eve/ to eve. Each
// user has a role with the user's name. Passwords follow the pattern "alice's" for alice.
func (r *rig) enableUsers() {
	for name, prefix := range map[string]string{"root": "", "alice": "app/", "bob": "app/", "eve": "app/eve/"} {
		must.Get(r.direct.UserAdd(r.ctx, &pb.AuthUserAddRequest{Name: name, Password: name + "'s"}))
		if prefix != "" {
			must.Get(r.direct.RoleAdd(r.ctx, &pb.AuthRoleAddRequest{Name: name}))
			perm := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(prefix), RangeEnd: []byte(sdk.PrefixEnd(prefix))}
			must.Get(r.direct.RoleGrantPermission(r.ctx, &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: perm}))
		}
		must.Get(r.direct.UserGrantRole(r.ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
	must.Get(r.direct.AuthEnable(r.ctx, &pb.AuthEnableRequest{}))
	r.root = must.Get(r.logIn(r.direct, "root", "root's"))
}

func (r *rig) logIn(at stubs, name, password string) (context.Context, error) {
	a, err := at.Authenticate(r.ctx, &pb.AuthenticateRequest{Name: name, Password: password})
	return metadata.AppendToOutgoingContext(r.ctx, "token", a.GetToken()), err
}

func (r *rig) as(name string) context.Context { return must.Get(r.logIn(r.through, name, name+"'s")) }

func (r *rig) revoke(name string) {
	must.Get(r.direct.UserRevokeRole(r.root, &pb.AuthUserRevokeRoleRequest{Name: name, Role: name}))
}

func (r *rig) put(key, value string) int64 {
	return must.Get(r.direct.Put(r.root, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})).Header.Revision
}

func (r *rig) await(what string, done func() bool) {
	r.Helper()
	for !done() {
		if !retry.Sleep(r.ctx, 5*time.Millisecond) {
			r.Fatalf("timed out waiting until %s; %+v", what, r.proxy.Status())
		}
	}
}

func (r *rig) wantError(what string, got, want error) {
	r.Helper()
	if !errors.Is(got, want) {
		r.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func metric(in *prometheus.Registry, name string) int {
	for _, family := range must.Get(in.Gather()) {
		if family.GetName() == name {
			return int(family.Metric[0].GetGauge().GetValue() + family.Metric[0].GetCounter().GetValue())
		}
	}
	panic("no metric " + name)
}

func (r *rig) awaitMemberWatches(n int) {
	r.Helper()
	r.await("the member has the merged watches only", func() bool { return metric(r.memberMetrics, "etcd_debugging_mvcc_watcher_total") == n })
}
