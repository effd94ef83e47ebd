package inspect

import (
	"context"
	"encoding/json"
	"net/http"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// A member is a real member that serves the routes, together with an etcd client.
type member struct {
	tb testing.TB
	*clientv3.Client
	url  string
	user string // the user that calls the routes
}

func startMember(tb testing.TB, changes ...func(*server.Config)) *member {
	cfg := server.Default()
	cfg.DataDir, cfg.UnsafeNoFsync, cfg.BcryptCost = tb.TempDir(), true, 4
	cfg.ListenClientURLs, cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		return serveWithCatalog(ctx, local, Config{DNS: func() *dnsserver.Server { return nil }})
	})
	for _, change := range changes {
		change(&cfg)
	}
	s := must.Get(server.Open(tb.Context(), cfg))
	tb.Cleanup(func() { s.Close(context.WithoutCancel(tb.Context())) })
	<-s.Ready()
	m := &member{tb: tb, url: s.ClientURLs()[0]}
	return m.as("")
}

// serveWithCatalog serves the routes together with a catalog that follows the member's registry.
// The catalog applies a write shortly after the write is acknowledged.
func serveWithCatalog(ctx context.Context, local server.InProcess, cfg Config) error {
	if err := local.WaitReady(ctx); err != nil {
		return err
	}
	client := must.Get(sdk.Open(ctx, sdk.Config{
		Endpoints: []string{"http://in-process:0"}, Dial: local.Dial(access.Part{Name: "registry", Reads: linkstate.Reserved}),
	}))
	defer client.Close()
	services := must.Get(catalog.Open(ctx, catalog.Config{Client: client}))
	defer services.Close()
	services.FollowLinks()
	if _, err := services.WaitSynced(ctx); err != nil {
		return err
	}
	cfg.Registry = services
	return Serve(ctx, local, cfg)
}

// as returns a new connection for user.
func (m *member) as(user string) *member {
	c := must.Get(clientv3.New(clientv3.Config{Endpoints: []string{m.url}, Username: user, Password: user}))
	m.tb.Cleanup(func() { c.Close() })
	return &member{m.tb, c, m.url, user}
}

// awaitWrites waits until the keys that were created under a prefix after revision rev have been
// written n times in all.
//
// It does not watch. Enabling authentication makes etcd's client reopen its watch stream, and the
// client can deadlock if a watch is cancelled meanwhile.
func (m *member) awaitWrites(prefix string, rev, n int64) {
	m.tb.Helper()
	for deadline, poll := time.Now().Add(time.Minute), time.Tick(5*time.Millisecond); ; <-poll {
		var writes int64
		for _, kv := range must.Get(m.Get(
			m.tb.Context(), prefix, clientv3.WithPrefix(), clientv3.WithMinCreateRev(rev+1),
		)).Kvs {
			writes += kv.Version
		}
		if writes >= n {
			return
		}
		if time.Now().After(deadline) {
			m.tb.Fatalf("got %d writes under %s, want %d", writes, prefix, n)
		}
	}
}

// enableUsers enables authentication with the users "root" and "ann". The user "ann" may read the
// given prefixes.
func (m *member) enableUsers(prefixes ...string) (root, ann *member) {
	ctx := m.tb.Context()
	for _, name := range []string{"root", "ann"} {
		must.Get(m.UserAdd(ctx, name, name))
		must.Get(m.RoleAdd(ctx, name))
		must.Get(m.UserGrantRole(ctx, name, name))
	}
	for _, p := range prefixes {
		must.Get(m.RoleGrantPermission(
			ctx, "ann", p, clientv3.GetPrefixRangeEnd(p), clientv3.PermissionType(clientv3.PermRead),
		))
	}
	must.Get(m.AuthEnable(ctx))
	return m.as("root"), m.as("ann")
}

func (m *member) put(key, value string, options ...clientv3.OpOption) int64 {
	return must.Get(m.Put(m.tb.Context(), key, value, options...)).Header.Revision
}

// get calls a route. It expects an error response if T is the error body.
func get[T any](m *member, route string) (answer T) {
	m.tb.Helper()
	q := must.Get(http.NewRequestWithContext(m.tb.Context(), http.MethodGet, m.url+Path+route, nil))
	if m.user != "" {
		q.SetBasicAuth(m.user, m.user)
	}
	r := must.Get(http.DefaultClient.Do(q))
	defer r.Body.Close()
	_, refusal := any(answer).(ErrorBody)
	if err := json.NewDecoder(r.Body).Decode(&answer); err != nil || refusal == (r.StatusCode == http.StatusOK) {
		m.tb.Fatalf("%s: %s, %v", route, r.Status, err)
	}
	return answer
}
