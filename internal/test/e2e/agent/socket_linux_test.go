package agent

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os/user"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// viaSocket returns h with one TCP address for the HTTP API and etcd's, from which all bytes are
// relayed to the agent's socket.
func viaSocket(t *testing.T, h harness.EnrolledHost) harness.EnrolledHost {
	l := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { l.Close() })
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // either side may hang up
		to.Close()
	}
	path := localnode.SocketOf(h.Path("agent"))
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			agent, err := systemd.Dial(path)
			if err != nil {
				client.Close()
				continue
			}
			go pipe(agent, client)
			go pipe(client, agent)
		}
	}()
	addr := l.Addr().String()
	return harness.EnrolledHost{AgentHost: &harness.AgentHost{HTTP: addr, Etcd: addr}}
}

// withoutConsul drops the call to Consul's API from the result of cachedReads or writes.
func withoutConsul(calls []localCall) []localCall { return slices.Delete(calls, 1, 2) }

func unixUserFlag() string { return " --unix-user " + must.Get(user.Current()).Username }

// requireOnlyRefusals checks that every gRPC method and every route answers with the given text.
func requireOnlyRefusals(t *testing.T, addr string, routes []string, want string) {
	t.Helper()
	conn := harness.Connect(t, addr).ActiveConnection()
	for _, m := range append(access.Methods(), access.Method{Service: "grpc.health.v1.Health", Name: "Check"}) {
		ctx := harness.Within(t, harness.WaitTimeout)
		err := harness.FirstReply(ctx, conn, m.Service+"/"+m.Name, new(emptypb.Empty))
		// While authentication is disabled, a client with a password must be able to learn that.
		isLogin := strings.Contains(want, "disabled") && (m.Name == "Authenticate" || m.Name == "AuthStatus")
		if !isLogin && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: got %v, want %q", m.Name, err, want)
		}
	}
	for _, route := range routes {
		method, path, _ := strings.Cut(route, " ")
		if ok, answer := (localCall{method, addr + path, ""}).try(t); ok || !strings.Contains(answer, want) {
			t.Errorf("%s: got %.200s, want %q", route, answer, want)
		}
	}
}

func TestEveryRouteOfTheSocketObeysTheGrant(t *testing.T) {
	slot.Parallel(t)
	x := startHostMatrix(t)
	h := harness.EnrolledHost{AgentHost: x.host.AgentHost}
	socket := viaSocket(t, h)
	routes := append(harness.ServedRoutes(t, x.member, harness.HTTPUser{URL: "http://" + x.proxyAs(t, x.host)}),
		harness.LoggedRoutes(t, h.Process, "mounted HTTP routes")...)

	// The group's local roles and another user's grant open nothing.
	x.Run(t, "host-group add all --services web --role all --local-role all", "host-group join all web",
		"host-group grant all --local-role all --unix-user someone")
	awaitCalls(t, true, writes(h, "app"))
	requireOnlyRefusals(t, socket.HTTP, routes, "has no grant: run 'muster ctl host-group grant all ")
	_, answer := localCall{"GET", socket.HTTP + "/version", ""}.try(t, "Muster-Service", "db")
	harness.WantText(t, answer, "grant all --services db"+unixUserFlag())

	// A role for all keys leaves the user confined to its host.
	x.Run(t, "host-group grant all --services web --local-role all"+unixUserFlag())
	awaitCalls(t, true, withoutConsul(writes(socket, "app")))
	x.requireConfined(t, socket)

	x.Run(t, "auth disable")
	// The members refuse the calls until the agent knows. It then closes the open connections.
	harness.Eventually(t, "the agent has closed its socket", func() bool {
		r, err := http.Post("http://"+socket.HTTP+"/v1/queues/app%2Fjobs/items", "", strings.NewReader("job"))
		if err != nil {
			return false
		}
		defer r.Body.Close()
		answer, _ := io.ReadAll(r.Body)
		if r.StatusCode < 300 {
			t.Fatalf("the socket has served a write: %s", answer)
		}
		return strings.Contains(string(answer), "socket is closed")
	})
	requireOnlyRefusals(t, socket.HTTP, routes, "authentication disabled")

	// The TCP ports must not lend the host's certificate either.
	lent := append(writes(h, "app"), secretReads(h)...)
	lent = append(lent, localCall{"GET", h.Consul + "/v1/kv/../health/service/web", ""},
		localCall{"PUT", h.HTTP + "/v1/agent/services/other", `{"name": "web", "ports": {"http": 80}}`},
		localCall{"PUT", h.Consul + "/v1/agent/service/register", `{"ID": "other", "Name": "web", "Port": 80}`})
	for _, call := range lent {
		if ok, answer := call.try(t); ok || !strings.Contains(answer, "lends its certificate to no caller") {
			t.Errorf("%s %s: got %s, want a refusal", call.method, call.url, answer)
		}
	}
	err := harness.FirstReply(harness.Within(t, harness.WaitTimeout), harness.Connect(t, h.Etcd).ActiveConnection(),
		"etcdserverpb.Maintenance/Snapshot", new(pb.SnapshotRequest))
	if err == nil || !strings.Contains(err.Error(), "lends its certificate to no caller") {
		t.Errorf("a snapshot: got %v, want a refusal", err)
	}
	awaitCalls(t, true, cachedReads(h)[:2])
}

func TestAUnixUserGainsNothingFromOtherListeners(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	socket, m := viaSocket(t, h), c.Members[0]
	c.Run(t, "role add own --for app", "role add other --for app", "user add other:secret",
		"user grant-role other other", "host-group grant shop --local-role shop",
		"host-group grant shop --services web --local-role own"+unixUserFlag())
	own := withoutConsul(writes(socket, "own"))
	requireCalls(t, "right after the grant", true, own)
	name := "local:h1:" + must.Get(user.Current()).Username
	harness.WantText(t, c.Ctl(t, "explain", "key", "own/k"), "by "+name+"@")
	requireCalls(t, "with the agent's role", false, withoutConsul(secretReads(socket)))
	c.AwaitOutput(t, func(out string) bool { return strings.Contains(out, "refused") }, "history", "--by", name)
	requireRemedies(t, h)
	requireCalls(t, "through a proxy", false, own, "X-Forwarded-For", "10.0.0.9")
	requirePresence(t, socket.HTTP, must.Get(systemd.Dial(localnode.SocketOf(h.Path("agent")))))

	// A TCP port gives everyone the local roles, so a program that leaves it keeps them.
	cached := withoutConsul(cachedReads(socket))
	awaitCalls(t, true, cached)
	m.Stop(t)
	h.Stop(t)
	h.Run(t, nil)
	requireCalls(t, "after a restart during an outage", true, cached)
	c.Launch(t, m)
	m.AwaitReady(t)

	startProtected := func(flags ...string) {
		args := append([]string{"agent", "--config=agent.yaml", "--data-dir=agent", "--dns-listen="}, flags...)
		h.Process = harness.Start(t, program.NewOutput(), h.Dir, nil, harness.Muster, args...)
		h.Await(t, harness.WaitTimeout, "agent is ready")
	}
	h.Stop(t)
	startProtected("--etcd-listen=unix:etcd.sock", "--http-listen=unix:http.sock",
		"--default-user=other", "--default-password-file", harness.WriteFile(t, "password", "secret"))
	awaitCalls(t, true, own)
	requireCalls(t, "with the roles of a protected socket", false, withoutConsul(writes(socket, "shop")))
	for _, headers := range [][]string{
		nil,
		{"X-Forwarded-For", "10.0.0.9"},
		{"Authorization", "Basic ?"},
		{"Upgrade", "websocket", "Sec-WebSocket-Protocol", "Bearer,"},
	} {
		requireCalls(t, "as the default user", false, withoutConsul(writes(socket, "other")), headers...)
	}

	// A service that the agent keeps for a user outlasts a restart, but not the user's grant.
	register := []localCall{{"PUT", socket.HTTP + "/v1/agent/services/kept", `{"name": "web", "ports": {"http": 80}}`}}
	requireCalls(t, "with a password", false, register, "Authorization", "Basic b3RoZXI6c2VjcmV0")
	requireCalls(t, "registering", true, register)
	h.Stop(t)
	startProtected()
	isListed := func() bool { return strings.Contains(c.Ctl(t, "service", "show", "web"), "kept") }
	harness.Eventually(t, "the service is listed", isListed)
	c.Run(t, "host-group withdraw shop"+unixUserFlag())
	requireCalls(t, "after the withdrawal", false, own)
	harness.Eventually(t, "the service has left", func() bool { return !isListed() })
	h.Stop(t)
	startProtected()
	harness.WantText(t, h.Log(), "allowed=false") // from the start, and not from the first review
	c.Run(t, "host-group grant shop --services web"+unixUserFlag())
	harness.Eventually(t, "the service has returned with its grant", isListed)
}

// requireRemedies checks that a Unix user with a grant learns how to get the keys below other/.
func requireRemedies(t *testing.T, h harness.EnrolledHost) {
	t.Helper()
	remedy := "--for app --prefix PREFIX/' and 'muster ctl host-group grant shop --local-role NAME" + unixUserFlag()
	for _, path := range []string{"/v1/queues/other%2Fjobs/items", "/v1/locks/other%2Fl?wait=0"} {
		_, answer := localCall{"POST", viaSocket(t, h).HTTP + path, ""}.try(t)
		harness.WantText(t, answer, remedy)
	}

	endpoint := "unix://" + localnode.SocketOf(h.Path("agent"))
	r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints", endpoint, "put", "other/k", "v")
	harness.WantText(t, r.Stderr, "Error: etcdserver: permission denied\n", remedy)

	client := must.Get(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{endpoint}}))
	defer client.Close()
	_, err := client.Get(harness.Within(t, harness.WaitTimeout), "other/k")
	harness.WantText(t, fmt.Sprint(err), remedy)
}
