package etcdproxy

import (
	"io"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestJSONIsServedOnTheSamePortWithTheMembersGuards(t *testing.T) {
	r := newRig(t)
	r.enableUsers()
	r.put("app/k", "v")
	token := must.Get(r.through.Authenticate(r.ctx, &pb.AuthenticateRequest{Name: "alice", Password: "alice's"})).Token
	for _, c := range []struct{ method, path, header, value, want string }{
		{"POST", "/v3/kv/range", "Authorization", token, `"value":"dg=="`},
		// The correct password, encoded from "bob:bob's".
		{"POST", "/v3/kv/range", "Authorization", "Basic Ym9iOmJvYidz", `"value":"dg=="`},
		// A wrong password, encoded from "bob:bob".
		{"POST", "/v3/kv/range", "Authorization", "Basic Ym9iOmJvYg==", "invalid auth token"},
		{"POST", "/v3beta/kv/range", "Authorization", "Bearer " + token, `"value":"dg=="`},
		{"POST", "/v3/kv/range", "Grpc-Metadata-Token", "", "user name is empty"},
		{"POST", "/v3/kv/range", "Origin", "https://elsewhere.example", "another web site"},
		{"POST", "/v3/kv/range", "Host", "elsewhere.example", "--host-whitelist"},
		{"GET", "/v2/keys/k", "Accept", "*/*", "connect to a member"},
		{"GET", "/version", "Accept", "*/*", `"etcdcluster":"3.`},
		{"GET", "/health", "Accept", "*/*", `"health":"true"`},
		{"GET", "/metrics", "Accept", "*/*", "muster_agent_etcd_watchers 0"},
	} {
		q := must.Get(http.NewRequestWithContext(
			r.ctx, c.method, "http://"+r.addr+c.path, strings.NewReader(`{"key": "YXBwL2s="}`),
		))
		q.Header.Set(c.header, c.value)
		q.Host, q.Close = q.Header.Get("Host"), true
		got := string(must.Get(io.ReadAll(must.Get(http.DefaultClient.Do(q)).Body)))
		if !strings.Contains(got, c.want) {
			t.Errorf("%s with %s: got %s, want %s", c.path, c.header, got, c.want)
		}
	}
}
