// Package membertest provides an in-memory member for tests that run in a testing/synctest bubble,
// where time is simulated. Only tests import this package.
package membertest

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/sdk"
)

// A Member is an in-memory, single-member cluster.
type Member struct {
	*node.Node
	Journal  *journal.Journal
	Budget   *budget.Budget
	disk     vfs.FS
	listener atomic.Pointer[bufconn.Listener]
	stop     func()
	services []func(grpc.ServiceRegistrar)
	mount    Mount
	speaks   machine.Level
	suspects node.SuspectConfig
}

// A Mount is called at each start of a member. It returns a function that registers gRPC services,
// and one that runs beside the member until its context ends.
type Mount func() (register func(grpc.ServiceRegistrar), run func(context.Context, *v3rpc.Server))

// OpenMounted is like Open, for services that need a background task.
func OpenMounted(t *testing.T, mount Mount) *Member {
	t.Helper()
	m := &Member{mount: mount}
	m.start(t, vfs.NewMem())
	return m
}

// OpenWithSuspects is like Open, for a member that keeps leases when many expire at once.
func OpenWithSuspects(t *testing.T, suspects node.SuspectConfig) *Member {
	t.Helper()
	m := &Member{suspects: suspects}
	m.start(t, vfs.NewMem())
	return m
}

// Open starts a member that stops when the test ends. The member serves the given gRPC services in
// addition to etcd's.
func Open(t *testing.T, services ...func(grpc.ServiceRegistrar)) *Member {
	t.Helper()
	m := &Member{services: services}
	m.start(t, vfs.NewMem())
	return m
}

func config(disk vfs.FS) node.Config {
	return node.Config{Name: "m", Dir: "data", FS: disk, SegmentBytes: 1 << 20, InitialCluster: map[string][]string{"m": {"http://m:1"}}}
}

// Replace stops the member and starts a new cluster at its address. The new cluster is restored
// from backup, an earlier result of View, or is empty if backup is nil.
func (m *Member) Replace(t *testing.T, backup *machine.View, opts restore.Options) {
	t.Helper()
	m.stop()
	disk := vfs.NewMem()
	if backup != nil {
		var file bytes.Buffer
		if err := snapshot.Write(&file, backup); err != nil {
			t.Fatal(err)
		}
		nodetest.WriteFile(t, disk, "backup.db", file.Bytes())
		c := config(disk)
		founder := restore.Config{FS: disk, Dir: c.Dir, Name: c.Name, InitialCluster: c.InitialCluster, SegmentBytes: c.SegmentBytes}
		if _, err := restore.Snapshot(t.Context(), founder, "backup.db", opts); err != nil {
			t.Fatal(err)
		}
	}
	m.start(t, disk)
}

// ReplaceAtLevel replaces the cluster with an empty one that follows the rules of an earlier feature
// level. It stands in for etcd, where a permission for a key does not include the key's flags.
func (m *Member) ReplaceAtLevel(t *testing.T, level machine.Level) {
	t.Helper()
	m.speaks = level
	m.Replace(t, nil, restore.Options{})
}

// Restart stops the member cleanly and starts it again.
func (m *Member) Restart(t *testing.T) {
	t.Helper()
	m.stop()
	m.start(t, m.disk)
	if err := m.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func (m *Member) start(t *testing.T, disk vfs.FS) {
	t.Helper()
	var users *authn.Users // set before the first client can log in
	cfg := config(disk)
	m.disk, m.Journal, m.Budget = disk, &journal.Journal{}, budget.New(64<<20)
	cfg.Journal, cfg.Machine.Speaks, cfg.Suspects = m.Journal, m.speaks, m.suspects
	cfg.Machine.LoggedIn = func(l machine.Login) { users.Learn(l.Auth, l.User, l.Digest, time.Unix(0, l.Time)) }
	n, err := node.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	m.Node = n
	closeNode := sync.OnceFunc(func() {
		if err := n.Close(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(closeNode)
	users, err = authn.NewUsers(authn.Config{State: func() *auth.State { return n.View().Auth }, Index: func() uint64 { return n.View().Index }, CatchUp: n.ReadBarrier})
	if err != nil {
		t.Fatal(err)
	}
	services, run := m.services, func(context.Context, *v3rpc.Server) {}
	if m.mount != nil {
		services = make([]func(grpc.ServiceRegistrar), 1)
		services[0], run = m.mount()
	}
	server, err := v3rpc.NewServer(v3rpc.Config{
		Node: n, ReadLog: n.ReadLog, Budget: m.Budget, Users: users, Passwords: authn.NewGuard(authn.MinCost, slog.New(slog.DiscardHandler)),
		Watch: v3rpc.NewWatchServer(v3rpc.WatchConfig{Hub: n.Hub(), Term: n.Term, View: n.View}), Services: services,
	})
	if err != nil {
		t.Fatal(err)
	}
	listener := bufconn.Listen(1 << 20)
	m.listener.Store(listener)
	go func() { _ = server.Serve(listener) }()
	running, stop := context.WithCancel(context.WithoutCancel(t.Context()))
	var background sync.WaitGroup
	m.stop = sync.OnceFunc(func() {
		stop()
		background.Wait()
		server.Shutdown(context.WithoutCancel(t.Context()))
		closeNode()
	})
	t.Cleanup(m.stop)
	for !n.View().History.Known() {
		time.Sleep(time.Second)
	}
	background.Go(func() { run(running, server) })
}

// Dial connects to the member. It ignores the address.
func (m *Member) Dial(ctx context.Context, _ string) (net.Conn, error) {
	return m.listener.Load().DialContext(ctx)
}

// Client opens a client that is closed when the test ends.
func (m *Member) Client(t *testing.T) *sdk.Client {
	t.Helper()
	c, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"member:1"}, Dial: m.Dial})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}
