package agent

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/member"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/sdk"
)

// Each request goes to every server that has its route: the member, the agent or its control
// socket.
func TestSameFailureHasSameStatusOnAllRoutes(t *testing.T) {
	f := newHostFixture(t)
	cfg, parts, flags := server.Default(), member.DefaultParts(), pflag.NewFlagSet("", pflag.ContinueOnError)
	cfg.Logger, cfg.Registry, cfg.MaxRequestBytes = slog.New(slog.DiscardHandler), prometheus.NewRegistry(), 4<<10
	parts.AddFlags(flags)
	f.ok(flags.Set("dns-listen", "127.0.0.1:0"))
	f.ok(parts.Mount(&cfg))
	f.startMember(cfg, "http", sdk.Config{})
	f.enableAuth()
	f.start(asHostUser + withHTTP + "node-addr: 10.0.0.1\n")
	f.awaitReady()

	const (
		endpoints             = `"endpoints": [{"name": "http", "addr": "10.0.0.1", "port": 80}]`
		root, instance, local = "root:root-1", "PUT /v1/services/web/instances/a ", "PUT /v1/agent/services/web "
		register, put         = instance + "{" + endpoints + "}", "POST /v1/queues/jobs/items "
		maintenance           = `POST /maintenance {"action": "on", "for": 60000000000}`
	)
	long, huge := strings.Repeat("x", 4000), strings.Repeat("x", 1<<20+1)
	guarded := []string{"GET /v1/services/web", register, "POST /v1/locks/a", put + "x", "GET /v1/inspect/history?key=a", "GET /v1/agent/services", local + "{}"}
	const presence = "GET /v1/leases/1/presence"
	writeUnrelatedKeys := func() {
		for _, key := range []string{"l/x", "s", "u/tail", "q/ready/x"} {
			f.done(f.root.Put(f.ctx, key, []byte("junk")))
		}
	}
	fillStore := func() {
		f.done(pb.NewMaintenanceClient(f.root.Conn()).Alarm(f.ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: 1}))
	}
	for _, c := range []struct {
		failure  string
		prepare  func()
		user     string
		status   int
		requests []string
	}{
		{"missing credentials", nil, "", 401, guarded},
		// Send only one request with a wrong password, because more would be throttled.
		{"wrong password", nil, "guest:wrong", 401, guarded[:1]},
		{"invalid token", nil, "invalid.1", 401, guarded},
		{"permission denied", nil, "nobody:nobody-1", 403, guarded},
		{"malformed JSON", nil, root, 400, []string{instance + "{", instance + "{}}", local + "{", "PUT /v1/agent/services/web/checks/c {}}", "POST /drain {"}},
		{"unknown field", nil, root, 400, []string{instance + `{"x": 1}`, local + `{"x": 1}`, `PUT /v1/agent/services/web/checks/c {"x": 1}`, `POST /maintenance {"x": 1}`}},
		{"unknown parameter", nil, root, 400, []string{"GET /v1/services?x=1", "GET /v1/locks/a?x=1", "GET /v1/inspect/keys?x=1", "GET /v1/agent/services?x=1"}},
		{"invalid value", nil, root, 400, []string{
			instance + `{"ttl": 9999999999}`, "POST /v1/locks/a?ttl=9999999999", "GET /v1/services/a%20b", "GET /v1/inspect/service?name=a%20b",
			local + `{"ports": {"http": 99999}}`, `POST /maintenance {"action": "x"}`, `POST /maintenance {"action": "on", "for": 9000000000000000000}`,
			`POST /accept-cluster {}`, `POST /accept-cluster {"endpoint": "127.0.0.1:1"}`,
		}},
		{"body too large", nil, root, 413, []string{instance + huge, put + huge, local + huge[:1<<16], "POST /drain " + huge[:1<<16+1]}},
		{"value too large for the cluster", nil, root, 413, []string{
			instance + "{" + endpoints + `, "meta": {` + largeMeta(long[:500]) + `}}`, put + long + long, "POST /v1/topics/t " + huge[:1<<20],
		}},
		{"unknown lease", nil, root, 404, []string{"POST /v1/leases/1/renew", instance + "{" + endpoints + `, "lease": "1"}`, "POST /v1/locks/a/renew?lease=1", "GET /v1/inspect/leases?id=1"}},
		{"presence without credentials", nil, "", 401, []string{presence, "GET /v1/agent/services/web/presence"}},
		{"presence with an invalid token", nil, "invalid.1", 401, []string{presence}},
		{"presence of nothing", nil, root, 404, []string{presence, "GET /v1/agent/services/web/presence"}},
		{"presence with an invalid port", nil, root, 400, []string{presence + "?port=65536"}},
		// The next two cases are similar, but their statuses differ on purpose. Both statuses were
		// documented in 0.3.0, and muster ctl derives an exit code from the second.
		{"subscriber ahead of the store", nil, root, 409, []string{"GET /v1/topics/t?from=99999"}},
		{"future revision", nil, root, 400, []string{"GET /v1/inspect/keys?rev=99999"}},
		{"wrong method", nil, root, 405, []string{"POST /v1/services", "PUT /v1/locks/a", "POST /v1/inspect/keys", "GET /v1/agent/services/web", "GET /drain"}},
		{"unknown route", nil, root, 404, []string{"GET /v1/x", "GET /v1/locks/a/b/c", "GET /v1/inspect/x", "GET /v1/agent/x", "POST /x"}},
		{"blocked by an unrelated key", writeUnrelatedKeys, root, 409, []string{
			"POST /v1/locks/l", "POST /v1/semaphores/s?permits=1", "POST /v1/topics/u x", "GET /v1/queues/q",
		}},
		{"store full", fillStore, root, 507, []string{register, put + "x", "POST /v1/topics/t x"}},
		{"cluster unreachable", f.stopMember, root, 503, []string{register, put + "x", "POST /v1/topics/t x", maintenance}},
	} {
		if c.prepare != nil {
			c.prepare()
		}
		var requests sync.WaitGroup
		for _, request := range c.requests {
			for name, dial := range f.serversOf(request) {
				requests.Go(func() {
					if status, body := sendRequest(f.ctx, dial, request, c.user); status != c.status {
						t.Errorf("%s: %.80s on the %s: got %d %.200s; want %d", c.failure, request, name, status, body, c.status)
					}
				})
			}
		}
		requests.Wait()
	}
}

// largeMeta returns ten JSON fields with the given value.
func largeMeta(value string) string {
	var fields []string
	for _, key := range "abcdefghij" {
		fields = append(fields, `"`+string(key)+`": "`+value+`"`)
	}
	return strings.Join(fields, ", ")
}

// serversOf returns dialers for the running servers that have a request's route.
func (f *fixture) serversOf(request string) map[string]func() (net.Conn, error) {
	path, servers := strings.Fields(request)[1], map[string]func() (net.Conn, error){}
	if !strings.HasPrefix(path, "/v1/") {
		servers["control socket"] = func() (net.Conn, error) { return systemd.Dial(f.agent.cfg.path(controlSocket)) }
		return servers
	}
	if !strings.HasPrefix(path, "/v1/inspect/") {
		servers["agent"] = func() (net.Conn, error) { return net.Dial("tcp", f.address("http-listen")) }
	}
	if !strings.HasPrefix(path, "/v1/agent/") && f.member != nil {
		servers["member"] = func() (net.Conn, error) { return net.Dial("tcp", strings.TrimPrefix(f.endpoint, "http://")) }
	}
	return servers
}

// sendRequest sends "METHOD PATH BODY" with a token or NAME:PASSWORD, if any.
func sendRequest(ctx context.Context, dial func() (net.Conn, error), request, credentials string) (status int, body string) {
	part := append(strings.SplitN(request, " ", 3), "")
	q, err := http.NewRequestWithContext(ctx, part[0], "http://127.0.0.1"+part[1], strings.NewReader(part[2]))
	if err != nil {
		return 0, err.Error()
	}
	if name, password, basic := strings.Cut(credentials, ":"); basic {
		q.SetBasicAuth(name, password)
	} else if credentials != "" {
		q.Header.Set("Authorization", "Bearer "+credentials)
	}
	r, err := (&http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return dial() }}).RoundTrip(q)
	if err != nil {
		return 0, err.Error()
	}
	defer r.Body.Close()
	text, _ := io.ReadAll(r.Body) // only for the failure message
	return r.StatusCode, string(text)
}
