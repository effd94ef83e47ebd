package agent

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// The host may read and write /app/ and its own instance. No program on it gets these rights.
func TestCallersNeverActAsAnEnrolledHost(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	for _, command := range []string{
		"role add host", "role grant-permission host readwrite /app/ --prefix", "role grant-permission host readwrite /muster/ --prefix",
		"role add app", "role grant-permission app readwrite /muster/v1/ --prefix", "user add app:secret", "user grant-role app app",
		"put /app/key classified",
	} {
		c.Ctl(t, strings.Fields(command)...)
	}
	h := harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: web-1\netcd-prefixes: [/app/]\n")
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent", "--services=web,api", "--role=host"))
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	const instance = "/muster/v1/inst/default/web/web-1-web"
	var stored struct{ KVs []struct{ Lease int64 } }
	if err := json.Unmarshal([]byte(c.Ctl(t, "get", instance, "-w", "json")), &stored); err != nil || len(stored.KVs) != 1 {
		t.Fatalf("got %+v, %v", stored, err)
	}
	lease := stored.KVs[0].Lease

	t.Run("HTTP", func(t *testing.T) {
		for _, authorization := range []string{"", "Bearer ", "Bearer anonymous", "Basic Og==" /* ":" */, "Basic YWdlbnQ6d2ViLTE6" /* "agent:web-1:" */} {
			for _, r := range []struct{ method, url, body string }{
				{"GET", h.HTTP + "/v1/services/web", ""},
				{"DELETE", h.HTTP + "/v1/services/web/instances/web-1-web", ""},
				{"PUT", h.HTTP + "/v1/agent/services/api", `{"ports": {"http": 81}}`},
				{"GET", h.HTTP + "/v1/agent/services", ""},
				{"POST", h.HTTP + "/v1/locks/app?wait=0", ""},
				{"GET", h.Consul + "/v1/health/service/web", ""},
				{"GET", h.Consul + "/v1/kv/app/key", ""},
				{"PUT", h.Consul + "/v1/agent/service/register", `{"Name": "api", "Port": 81}`},
				{"PUT", h.Consul + "/v1/agent/service/deregister/web-1-web", ""},
				{"POST", h.Etcd + "/v3/kv/range", `{"key": "L2FwcC9rZXk=", "serializable": true}`},
				{"GET", h.Etcd + "/v1/inspect/keys?prefix=/app/", ""},
			} {
				q := harness.Must[*http.Request](t)(http.NewRequestWithContext(harness.Within(t, harness.WaitTimeout),
					r.method, "http://"+r.url, strings.NewReader(r.body)))
				q.Close = true
				if authorization != "" {
					q.Header.Set("Authorization", authorization)
				}
				response := harness.Must[*http.Response](t)(http.DefaultClient.Do(q))
				body, _ := io.ReadAll(response.Body)
				response.Body.Close()
				noUser := response.StatusCode == http.StatusBadRequest && strings.Contains(string(body), "user name is empty")
				if code := response.StatusCode; code != http.StatusUnauthorized && code != http.StatusForbidden && code != http.StatusTooManyRequests && !noUser {
					t.Errorf("%s %s with %q: %d %s", r.method, r.url, authorization, code, body)
				}
			}
		}
	})

	t.Run("gRPC", func(t *testing.T) {
		conn := harness.Must[*grpc.ClientConn](t)(grpc.NewClient(h.Etcd,
			grpc.WithTransportCredentials(insecure.NewCredentials())))
		defer conn.Close()
		kv, leases, auth, key := pb.NewKVClient(conn), pb.NewLeaseClient(conn), pb.NewAuthClient(conn), []byte("/app/key")
		for _, header := range [][]string{nil, {"token", ""}, {"authorization", "Bearer "}} {
			ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(harness.Within(t, harness.WaitTimeout),
				header...))
			refused := func(reply any, err error) {
				t.Helper()
				if err == nil || !strings.Contains(err.Error(), "user name is empty") && !strings.Contains(err.Error(), "invalid auth token") {
					t.Errorf("with %q: got %T %[2]v, %v", header, reply, err)
				}
			}
			refused(kv.Range(ctx, &pb.RangeRequest{Key: key}))
			refused(kv.Range(ctx, &pb.RangeRequest{Key: key, Serializable: true}))
			refused(kv.Put(ctx, &pb.PutRequest{Key: key}))
			refused(kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(instance)}))
			refused(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60}))
			refused(leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease}))
			refused(leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true}))
			refused(auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: "agent:web-1"}))
			renewals := harness.Must[pb.Lease_LeaseKeepAliveClient](t)(leases.LeaseKeepAlive(ctx))
			_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease}) // Recv reports a failure
			refused(renewals.Recv())
			watch := harness.Must[pb.Watch_WatchClient](t)(pb.NewWatchClient(conn).Watch(ctx))
			_ = watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}})
			if r, err := watch.Recv(); !r.GetCanceled() {
				refused(r, err)
			}
			cancel()
		}
		if r, err := auth.Authenticate(harness.Within(t, harness.WaitTimeout),
			&pb.AuthenticateRequest{Name: "agent:web-1"}); err == nil {
			t.Errorf("logged in as the host: %v", r)
		}
	})

	t.Run("a user has its own rights", func(t *testing.T) {
		code, body := harness.RequestAs(t, "app:secret", "POST", h.Etcd+"/v3/kv/range",
			`{"key": "L2FwcC9rZXk=", "serializable": true}`)
		if code != http.StatusForbidden {
			t.Errorf("a read of the host's cache: %d %s", code, body)
		}
		harness.MustRequest(t, "app:secret", "PUT", h.HTTP+"/v1/agent/services/api",
			`{"ports": {"http": 81}, "checks": [{"alias": "web", "interval": "1s"}]}`)
		harness.AwaitAddresses(t, h.DNS, "api.svc.muster.internal", "10.0.0.7")
		if code, body := harness.RequestAs(t, "app:secret", "PUT", h.HTTP+"/v1/agent/services/db",
			`{"ports": {"sql": 5432}}`); code != http.StatusForbidden ||
			!strings.Contains(body, "may register only api, web") {
			t.Errorf("a service that the host may not register: %d %s", code, body)
		}
	})
}
