package member

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

// testUsers lists the callers in the order in which route.want gives their results. alice may
// access /app and the registry; bob has no permissions.
var testUsers = []string{"", "bob", "alice", "root"}

// A route is a test request with the expected results while authentication is enabled. The want
// field has one character per caller: "-" for unauthenticated, "x" for permission denied and "o"
// for success. NAME in the request is replaced by the caller's name, so that callers do not contend
// for locks.
type route struct{ want, path, body string }

func routes() map[string]route {
	const instance = "/v1/services/web/instances/NAME"
	return map[string]route{
		"/version": {"oooo", "/version", ""},
		"/health":  {"oooo", "/health", ""},
		"/metrics": {"oooo", "/metrics", ""},

		"/console/": {"oooo", "/console/", ""},
		"/{$}":      {"oooo", "/", ""},
		"/ui":       {"oooo", "/ui", ""},
		"/ui/{$}":   {"oooo", "/ui/", ""},

		// These requests carry a token, which cannot create a code. console_login_test.go has the rest.
		"POST /v1/console/codes": {"-xxx", "/v1/console/codes", ""},
		"POST /v1/console/login": {"oooo", "/v1/console/login", `{"code": "unknown"}`},

		// Revision 1 is the empty store, so these requests change nothing.
		"GET /v1/console/export":          {"-xoo", "/v1/console/export?prefix=/app/", ""},
		"POST /v1/console/undo/preview":   {"-xoo", "/v1/console/undo/preview?prefix=/app/&to=1", ""},
		"POST /v1/console/undo":           {"-xoo", "/v1/console/undo?prefix=/app/&to=1&rev=1", ""},
		"POST /v1/console/import/preview": {"-xoo", "/v1/console/import/preview?prefix=/app/", "[]"},
		"POST /v1/console/import":         {"-xoo", "/v1/console/import?prefix=/app/&rev=1", "[]"},

		"/debug/vars":          {"-xxo", "/debug/vars", ""},
		"/debug/pprof/":        {"-xxo", "/debug/pprof/", ""},
		"/debug/pprof/cmdline": {"-xxo", "/debug/pprof/cmdline", ""},
		"/debug/pprof/profile": {"-xxo", "/debug/pprof/profile?seconds=1", ""},
		"/debug/pprof/symbol":  {"-xxo", "/debug/pprof/symbol", ""},
		"/debug/pprof/trace":   {"-xxo", "/debug/pprof/trace?seconds=0.1", ""},

		// In these requests, L2FwcC9r is the key /app/k in base64.
		"/v3/":                  {"-xoo", "/v3/kv/range", `{"key": "L2FwcC9r"}`},
		"/v3/watch":             {"-xoo", "/v3/watch", `{"create_request": {"key": "L2FwcC9r"}}`},
		"/v3/lease/keepalive":   {"-xxo", "/v3/lease/keepalive", `{"ID": 7}`},
		"/v3alpha/":             {"-xoo", "/v3alpha/kv/range", `{"key": "L2FwcC9r"}`},
		"/v3beta/":              {"-xoo", "/v3beta/kv/range", `{"key": "L2FwcC9r"}`},
		"/v3/auth/authenticate": {"oooo", "/v3/auth/authenticate", `{"name": "root", "password": "secret"}`},

		"GET /v1/inspect/whoami":          {"oooo", "/v1/inspect/whoami", ""},
		"POST /v1/inspect/login":          {"oooo", "/v1/inspect/login", `{"name": "root", "password": "secret"}`},
		"GET /v1/inspect/may":             {"-xoo", "/v1/inspect/may?user=alice&key=k", ""},
		"GET /v1/inspect/holders":         {"-xxo", "/v1/inspect/holders", ""},
		"GET /v1/inspect/top":             {"-xxo", "/v1/inspect/top", ""},
		"GET /v1/inspect/config":          {"-xoo", "/v1/inspect/config?key=/app/k", ""},
		"GET /v1/inspect/history":         {"-xoo", "/v1/inspect/history?key=/app/k", ""},
		"GET /v1/inspect/leases":          {"-xxo", "/v1/inspect/leases?id=7", ""},
		"GET /v1/inspect/service":         {"-xoo", "/v1/inspect/service?name=web", ""},
		"GET /v1/inspect/dns":             {"-xoo", "/v1/inspect/dns?service=web", ""},
		"GET /v1/inspect/queue":           {"-xoo", "/v1/inspect/queue?name=/app/q", ""},
		"GET /v1/inspect/items":           {"-xoo", "/v1/inspect/items?queue=/app/q", ""},
		"GET /v1/inspect/messages":        {"-xoo", "/v1/inspect/messages?topic=/app/t", ""},
		"GET /v1/inspect/explain/key":     {"-xoo", "/v1/inspect/explain/key?name=/app/k", ""},
		"GET /v1/inspect/explain/lock":    {"-xoo", "/v1/inspect/explain/lock?name=/app/led", ""},
		"GET /v1/inspect/explain/service": {"-xoo", "/v1/inspect/explain/service?name=web", ""},
		"GET /v1/inspect/overview":        {"-ooo", "/v1/inspect/overview", ""},
		"GET /v1/inspect/samples":         {"-ooo", "/v1/inspect/samples", ""},
		"GET /v1/inspect/revision":        {"-ooo", "/v1/inspect/revision", ""},
		"GET /v1/inspect/moment":          {"-ooo", "/v1/inspect/moment", ""},
		"GET /v1/inspect/events":          {"-ooo", "/v1/inspect/events", ""},
		"GET /v1/inspect/problems":        {"-ooo", "/v1/inspect/problems", ""},
		// These routes succeed for any authenticated caller, but omit what the caller may not read.
		"GET /v1/inspect/keys":     {"-ooo", "/v1/inspect/keys", ""},
		"GET /v1/inspect/deleted":  {"-ooo", "/v1/inspect/deleted", ""},
		"GET /v1/inspect/deletion": {"-ooo", "/v1/inspect/deletion", ""},
		"GET /v1/inspect/locks":    {"-ooo", "/v1/inspect/locks", ""},
		"GET /v1/inspect/queues":   {"-ooo", "/v1/inspect/queues", ""},
		"GET /v1/inspect/topics":   {"-ooo", "/v1/inspect/topics", ""},
		"GET /v1/inspect/hosts":    {"-ooo", "/v1/inspect/hosts", ""},

		// These routes also accept a caller who may read only some instances of the host.
		"GET /v1/inspect/host":         {"-xxo", "/v1/inspect/host?name=h1", ""},
		"GET /v1/inspect/explain/node": {"-ooo", "/v1/inspect/explain/node?name=h1", ""},

		"/v1/locks/":      {"-xoo", "/v1/locks/%2Fapp%2Fl-NAME", "{}"},
		"/v1/semaphores/": {"-xoo", "/v1/semaphores/%2Fapp%2Fs-NAME?limit=1", "{}"},
		"/v1/elections/":  {"-xoo", "/v1/elections/%2Fapp%2Fe-NAME", "me"},
		"/v1/queues/":     {"-xoo", "/v1/queues/%2Fapp%2Fq/items", "job"},
		"/v1/topics/":     {"-xoo", "/v1/topics/%2Fapp%2Ft", ""},

		"/v2/machines": {"-ooo", "/v2/machines", ""},
		"/v2/members":  {"-ooo", "/v2/members", ""},
		"/v2/members/": {"-ooo", "/v2/members/leader", ""},
		"/v2/stats":    {"-ooo", "/v2/stats", ""},
		"/v2/stats/":   {"-ooo", "/v2/stats/self", ""},
		"/v2/auth":     {"oooo", "/v2/auth", ""}, // no such route
		// v2 returns the same status for unauthenticated and unauthorized callers.
		"/v2/auth/": {"---o", "/v2/auth/users", ""},
		"/v2/keys":  {"---o", "/v2/keys?recursive=true", ""},
		"/v2/keys/": {"--oo", "/v2/keys/app/k", ""},

		// This entry covers requests for unknown paths under /v1/.
		"/v1/":                                                  {"oooo", "/v1/nothing", ""},
		"GET /v1/openapi.json":                                  {"oooo", "/v1/openapi.json", ""},
		"GET /v1/sd/prometheus":                                 {"-xoo", "/v1/sd/prometheus", ""},
		"GET /v1/services":                                      {"-xoo", "/v1/services", ""},
		"GET /v1/services/{service}":                            {"-xoo", "/v1/services/web", ""},
		"GET /v1/datacenters":                                   {"-xoo", "/v1/datacenters", ""},
		"GET /v1/nodes":                                         {"-xoo", "/v1/nodes", ""},
		"DELETE /v1/nodes/{node}":                               {"-xxo", "/v1/nodes/NAME", ""},
		"DELETE /v1/services/{service}/vanished":                {"-xxo", "/v1/services/NAME/vanished", ""},
		"PUT /v1/nodes/{node}/override":                         {"-xoo", "/v1/nodes/NAME/override", `{"state":"drain"}`},
		"DELETE /v1/nodes/{node}/override":                      {"-xoo", "/v1/nodes/NAME/override", ""},
		"GET /v1/heard":                                         {"-xoo", "/v1/heard?service=web&rev=1", ""},
		"GET /v1/watch":                                         {"-xoo", "/v1/watch?service=web", ""},
		"GET /v1/services/{service}/instances/{id}":             {"-xoo", instance, ""},
		"PUT /v1/services/{service}/instances/{id}":             {"-xoo", instance, `{"endpoints":[{"name":"http","addr":"192.0.2.1","port":80}]}`},
		"PUT /v1/services/{service}/instances/{id}/health":      {"-xoo", instance + "/health", `{"status":"PASSING"}`},
		"PUT /v1/services/{service}/instances/{id}/drain":       {"-xoo", instance + "/drain", ""},
		"PUT /v1/services/{service}/instances/{id}/override":    {"-xoo", instance + "/override", `{"weight":1}`},
		"DELETE /v1/services/{service}/instances/{id}/override": {"-xoo", instance + "/override", ""},
		"DELETE /v1/services/{service}/instances/{id}":          {"-xoo", instance, ""},
		"POST /v1/leases/{lease}/renew":                         {"-xxo", "/v1/leases/7/renew", ""},
		"GET /v1/leases/{lease}/presence":                       {"-xxo", "/v1/leases/7/presence", ""},
		"DELETE /v1/leases/{lease}":                             {"-xxo", "/v1/leases/7", ""},
	}
}

// calls returns the gRPC calls of the mounted services. The tests in core/api/v3rpc cover the core
// services.
func calls(name string) map[string]struct {
	want      string
	req, resp proto.Message
} {
	own, race := []byte("/app/lock/"+name), []byte("/app/race/"+name)
	leader := &v3electionpb.LeaderKey{Name: race, Key: []byte("/app/race/1"), Rev: 1, Lease: 1}
	return map[string]struct {
		want      string
		req, resp proto.Message
	}{
		"musterpb.Queue/Dispatch": {"-xoo", wrapperspb.Bytes([]byte("/app/queue/")), new(wrapperspb.BytesValue)},

		"musterpb.Registry/Follow": {"-xoo", wrapperspb.Bytes(new(follow.Request).Encode()[0]), new(wrapperspb.BytesValue)},

		"v3lockpb.Lock/Lock":             {"-xoo", &v3lockpb.LockRequest{Name: own}, new(v3lockpb.LockResponse)},
		"v3lockpb.Lock/Unlock":           {"-xoo", &v3lockpb.UnlockRequest{Key: own}, new(v3lockpb.UnlockResponse)},
		"v3electionpb.Election/Campaign": {"-xoo", &v3electionpb.CampaignRequest{Name: race}, new(v3electionpb.CampaignResponse)},
		"v3electionpb.Election/Proclaim": {"-xoo", &v3electionpb.ProclaimRequest{Leader: leader}, new(v3electionpb.ProclaimResponse)},
		"v3electionpb.Election/Leader":   {"-xoo", &v3electionpb.LeaderRequest{Name: race}, new(v3electionpb.LeaderResponse)},
		"v3electionpb.Election/Observe":  {"-xoo", &v3electionpb.LeaderRequest{Name: []byte("/app/led")}, new(v3electionpb.LeaderResponse)},
		"v3electionpb.Election/Resign":   {"-xoo", &v3electionpb.ResignRequest{Leader: leader}, new(v3electionpb.ResignResponse)},
	}
}

// A testMember is a member that runs all the extensions in Parts.
type testMember struct {
	*testing.T
	url    string
	client *clientv3.Client
	tokens map[string]string
	// metrics holds all registered collectors, including those without samples.
	metrics *prometheus.Registry
}

func startTestMember(t *testing.T) (*testMember, *server.Server) {
	cfg, parts := server.Default(), DefaultParts()
	cfg.DataDir, parts.dns.listen, cfg.UnsafeNoFsync, cfg.EnablePprof, cfg.BcryptCost = t.TempDir(), "", true, true, 4
	cfg.ListenClientURLs, cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	cfg.Logger, cfg.Registry, cfg.Metrics = slog.New(slog.DiscardHandler), prometheus.NewRegistry(), "extensive"
	if err := parts.Mount(&cfg); err != nil {
		t.Fatal(err)
	}
	s, err := server.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	})
	<-s.Ready()
	c, err := clientv3.New(clientv3.Config{Endpoints: s.ClientURLs()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return &testMember{t, s.ClientURLs()[0], c, map[string]string{}, cfg.Registry}, s
}

// enableAuth enables authentication and logs all users in.
func (w *testMember) enableAuth() {
	w.Helper()
	ctx, c := w.Context(), w.client
	var errs []error
	did := func(_ any, err error) { errs = append(errs, err) }
	did(c.RoleAdd(ctx, "app"))
	for _, prefix := range []string{"/app", registry.Prefix} {
		did(c.RoleGrantPermission(ctx, "app", prefix, clientv3.GetPrefixRangeEnd(prefix), clientv3.PermissionType(clientv3.PermReadWrite)))
	}
	for _, name := range testUsers[1:] {
		did(c.UserAdd(ctx, name, "secret"))
	}
	did(c.UserGrantRole(ctx, "alice", "app"))
	did(c.UserGrantRole(ctx, "root", "root"))
	did(pb.NewLeaseClient(c.ActiveConnection()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 600}))
	did(c.Put(ctx, "root's", "", clientv3.WithLease(7)))
	did(c.AuthEnable(ctx))
	for _, name := range testUsers[1:] {
		r, err := c.Authenticate(ctx, name, "secret")
		did(r, err)
		if err == nil {
			w.tokens[name] = r.Token
		}
	}
	if err := errors.Join(errs...); err != nil {
		w.Fatal(err)
	}
}

// request sends an HTTP request and returns the character that stands for its result; see route.
func (w *testMember) request(pattern string, r route, name string) (byte, string) {
	w.Helper()
	method, _, ok := strings.Cut(pattern, " ")
	switch {
	case ok:
	case r.body != "":
		method = http.MethodPost
	default:
		method = http.MethodGet
	}
	ctx, cancel := context.WithTimeout(w.Context(), 20*time.Second)
	defer cancel() // ends streams
	q, err := http.NewRequestWithContext(ctx, method, w.url+strings.ReplaceAll(r.path, "NAME", "x"+name), strings.NewReader(r.body))
	if err != nil {
		w.Fatal(err)
	}
	q.Header.Set("Authorization", w.tokens[name])
	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	a, err := web.Do(q)
	if err != nil {
		w.Fatalf("%s: %v", pattern, err)
	}
	defer a.Body.Close()
	if pattern == "/v3/watch" { // always 200; the first message has the result
		said, err := bufio.NewReader(a.Body).ReadString('\n')
		if err != nil {
			w.Fatalf("%s: %v", pattern, err)
		}
		return verdict(said), said
	}
	if a.StatusCode == http.StatusOK {
		return 'o', "" // do not read the body, which may be a stream with no messages yet
	}
	said, err := io.ReadAll(a.Body)
	if err != nil {
		w.Fatalf("%s: %v", pattern, err)
	}
	switch {
	case a.StatusCode == http.StatusUnauthorized, strings.Contains(string(said), "user name is empty"):
		return '-', string(said)
	case a.StatusCode == http.StatusForbidden:
		return 'x', string(said)
	}
	return 'o', a.Status + " " + string(said)
}

// call makes a gRPC call and returns the character that stands for its result; see route.
func (w *testMember) call(name, method string, req, resp proto.Message) (byte, string) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), 20*time.Second)
	defer cancel()
	if w.tokens[name] != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, w.tokens[name])
	}
	s, err := w.client.ActiveConnection().NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/"+method)
	if err == nil {
		err = errors.Join(s.SendMsg(req), s.CloseSend())
	}
	if err == nil {
		err = s.RecvMsg(resp)
	}
	said := status.Convert(err).Message()
	return verdict(said), said
}

// verdict returns the result character for a gRPC error message; see route.
func verdict(message string) byte {
	switch {
	case strings.Contains(message, "user name is empty"):
		return '-'
	case strings.Contains(message, "permission denied"):
		return 'x'
	}
	return 'o'
}

// Mounted parts have no permissions of their own: each request runs as its caller. The test fails
// for a route or call that has no expected results in the tables above, so that someone must decide
// who may use each new one.
func TestMountedRoutesEnforceCallerPermissions(t *testing.T) {
	slot.Parallel(t)
	w, s := startTestMember(t)
	if _, err := w.client.Put(t.Context(), "/app/k", "v"); err != nil {
		t.Fatal(err)
	}
	led := &v3electionpb.CampaignRequest{Name: []byte("/app/led"), Value: []byte("v")}
	if got, said := w.call("", "v3electionpb.Election/Campaign", led, new(v3electionpb.CampaignResponse)); got != 'o' || said != "" {
		t.Fatal(said)
	}
	check := func(on bool, askers ...string) {
		for i, name := range askers {
			for _, pattern := range s.Routes() {
				r, ok := routes()[pattern]
				if !ok && (strings.HasPrefix(pattern, "/livez") || strings.HasPrefix(pattern, "/readyz")) {
					// Each health check has its own route, open to all.
					r, ok = route{"oooo", pattern, ""}, true
				}
				if !ok {
					t.Fatalf("%s has no row: add its expected permissions", pattern)
				}
				if got, said := w.request(pattern, r, name); on && got != r.want[i] || !on && got != 'o' {
					t.Errorf("%s by %q, users on: %t: %c, want %c: %s", pattern, name, on, got, r.want[i], said)
				}
			}
			for _, m := range access.Methods() {
				if m.Access != access.Mounted && m.Service != musterpb.Registry_ServiceDesc.ServiceName {
					continue
				}
				method := m.Service + "/" + m.Name
				c, ok := calls(name)[method]
				if !ok {
					t.Fatalf("%s has no row: add its expected permissions", method)
				}
				if got, said := w.call(name, method, c.req, c.resp); on && got != c.want[i] || !on && got != 'o' {
					t.Errorf("%s by %q, users on: %t: %c, want %c: %s", method, name, on, got, c.want[i], said)
				}
			}
		}
	}
	check(false, "")
	w.enableAuth()
	check(true, testUsers...)
}
