package agent

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/sdk"
)

const withEtcd = "etcd-listen: 127.0.0.1:0\n"

// An unloadedRegistry never has a snapshot.
type unloadedRegistry struct{}

func (unloadedRegistry) Snapshot() *catalog.Snapshot { return nil }

func inspectingMember() server.Config {
	cfg := server.Default()
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		noDNS := func() *dnsserver.Server { return nil }
		return inspect.Serve(ctx, local, inspect.Config{DNS: noDNS, Registry: unloadedRegistry{}})
	})
	return cfg
}

// inspect requests a route at the agent's etcd endpoint, and returns the status line and the body.
func (f *fixture) inspect(method, route, header, value string) string {
	f.Helper()
	q, err := http.NewRequestWithContext(f.ctx, method, "http://"+f.address("etcd-listen")+inspect.Path+route, nil)
	f.ok(err)
	q.Header.Set(header, value)
	if name, password, basic := strings.Cut(value, ":"); basic && header == "Authorization" {
		q.SetBasicAuth(name, password)
	}
	q.Host, q.Close = q.Header.Get("Host"), true
	r, err := http.DefaultClient.Do(q)
	f.ok(err)
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	f.ok(err)
	return r.Status + " " + string(body)
}

func TestInspectionIsForwardedAsTheCaller(t *testing.T) {
	f := newHostFixture(t)
	ca := f.newCA()
	f.issue(ca, "member", pki.Request{CommonName: "member", Hosts: []string{"127.0.0.1"}, Valid: time.Hour})
	f.issue(ca, "agent", pki.Request{CommonName: "root", Valid: time.Hour})
	cfg := inspectingMember()
	cfg.TLS = pki.Config{Cert: f.path("member.pem"), Key: f.path("member.key"), CA: f.path("ca.pem"), ClientAuth: true}
	f.startMember(cfg, "https", sdk.Config{TLSFrom: sdk.TLSFiles(f.path("ca.pem"), f.path("member.pem"), f.path("member.key"))})
	f.enableAuth()
	f.start("cacert: $DIR/ca.pem\ncert: $DIR/agent.pem\nkey: $DIR/agent.key\n" + withEtcd + asDefaultUser)
	login, err := f.auth.Authenticate(f.ctx, &pb.AuthenticateRequest{Name: "guest", Password: "guest-1"})
	f.ok(err)
	const key = "explain/key?name=/muster/k"
	for _, c := range []struct{ method, route, header, value, want string }{
		{"GET", "whoami", "Authorization", "guest:guest-1", `"user":"guest"`},
		{"GET", "whoami", "Authorization", login.Token, `"user":"guest"`},
		{"GET", key, "Authorization", "guest:guest-1", "key.unknown"},
		{"GET", key, "Authorization", "nobody:nobody-1", "403"},
		{"GET", "top", "Authorization", "guest:guest-1", "403"},
		{"GET", key, "Authorization", "guest:wrong", "401"},
		{"GET", key, "Authorization", "", "401"},
		{"GET", key, "Authorization", "Bearer ", "401"},
		{"GET", key, "Authorization", ":", "401"},
		{"GET", "none", "Authorization", "guest:guest-1", "404"},
		{"GET", key, "Host", "elsewhere.example", "421"},
		{"POST", "login", "Origin", "https://elsewhere.example", "403"},
		{"POST", "login", "Accept", "*/*", "405"},
	} {
		if got := f.inspect(c.method, c.route, c.header, c.value); !strings.Contains(got, c.want) {
			t.Errorf("%s %s with %s %q: got %s, want %s", c.method, c.route, c.header, c.value, got, c.want)
		}
	}
}

func TestInspectionAvoidsAnotherCluster(t *testing.T) {
	f := newHostFixture(t)
	other := &fixture{T: t, ctx: f.ctx, dir: t.TempDir()}
	t.Cleanup(other.stopMember)
	cfg := inspectingMember()
	cfg.InitialClusterToken = "other"
	other.startMember(cfg, "http", sdk.Config{})
	f.startMember(inspectingMember(), "http", sdk.Config{})
	f.done(f.root.Put(f.ctx, "k", []byte("ours")))
	f.start(withEtcd)
	f.done(f.agent.client.Get(f.ctx, "k")) // binds the agent to its cluster
	f.ok(f.agent.client.SetEndpoints(other.endpoint, f.endpoint))
	explain := func() string { return f.inspect("GET", "explain/key?name=k", "Accept", "*/*") }
	if got := explain(); !strings.Contains(got, "ours") {
		t.Errorf("with both clusters running: %s", got)
	}
	f.stopMember()
	if got := explain(); !strings.Contains(got, "503") || !strings.Contains(got, "refused.agent") {
		t.Errorf("with only the other cluster running: %s", got)
	}
}
