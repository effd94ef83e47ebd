package overload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func startSmallMember(t *testing.T) *harness.Member {
	t.Helper()
	return harness.StartCluster(t, 1, "--max-pending-requests=32", "--bcrypt-cost=4", "--enable-v2").Members[0]
}

// saturateWrites puts from many goroutines until the test ends. It returns once a put has been
// rejected.
func saturateWrites(ctx context.Context, t *testing.T, conn *grpc.ClientConn) {
	t.Helper()
	var refused atomic.Bool
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for range 200 {
		wg.Go(func() {
			for ctx.Err() == nil {
				if _, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("/heavy/key")}); status.Code(err) == codes.ResourceExhausted {
					refused.Store(true)
				}
			}
		})
	}
	harness.Eventually(t, "a put is refused", refused.Load)
}

// writeOverHTTP writes a few times through each of the member's HTTP APIs.
func writeOverHTTP(t *testing.T, client *http.Client, addr, token string) {
	t.Helper()
	for i := range 3 {
		for _, r := range []struct{ method, path, body string }{
			{"POST", "/v3/kv/put", `{"key": "L2xpZ2h0L2tleQ=="}`},
			{"POST", "/v3/lease/grant", `{"TTL": 60}`},
			{"PUT", "/v2/keys/light/key?value=v", ""},
			{"PUT", fmt.Sprint("/v1/services/web/instances/i", i), `{"endpoints": [{"addr": "127.0.0.1", "port": 80}], "ttl": "60s"}`},
			{"POST", fmt.Sprint("/v1/locks/light-", i), ""},
			{"POST", "/v1/queues/light-queue/items", "item"},
		} {
			q := harness.Must[*http.Request](t)(http.NewRequestWithContext(harness.Within(t, harness.WaitTimeout),
				r.method, "http://"+addr+r.path, strings.NewReader(r.body)))
			if token != "" {
				q.Header.Set("Authorization", token)
			}
			if code, text := answerOf(client, q); code/100 != 2 {
				t.Errorf("%s %s: %d %s", r.method, r.path, code, text)
			}
		}
	}
}

func answerOf(client *http.Client, q *http.Request) (code int, text string) {
	r, err := client.Do(q)
	if err != nil {
		return 0, err.Error()
	}
	defer r.Body.Close()
	body, _ := io.ReadAll(r.Body) // the body is used only in failure messages
	return r.StatusCode, string(body)
}

func TestAFloodOfWritesLeavesRoomForAnotherUser(t *testing.T) {
	m := startSmallMember(t)
	admin := harness.Connect(t, m.Client)
	heavy := prepareUsers(t, m.Client, heavyLoad{})
	light := harness.Must[*clientv3.AuthenticateResponse](t)(admin.Authenticate(t.Context(), "light", "light")).Token
	as := func(token string) context.Context {
		return metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, token)
	}
	// both users share this connection, as they would behind an agent
	conn := harness.DialPlain(t, m.Client)
	saturateWrites(as(heavy), t, conn)
	for range 10 {
		if _, err := pb.NewKVClient(conn).Put(as(light), &pb.PutRequest{Key: []byte("/light/key")}); err != nil {
			t.Errorf("a put on the heavy user's connection: %v", err)
		}
	}
	if _, err := admin.Authenticate(harness.Within(t, harness.WaitTimeout), "heavy", "heavy"); err != nil {
		t.Errorf("the heavy user's own login: %v", err)
	}
	writeOverHTTP(t, http.DefaultClient, m.Client, light)
}

func TestAFloodOfWritesLeavesRoomForAnotherAddressAndForHealthChanges(t *testing.T) {
	m := startSmallMember(t)
	conn := harness.DialPlain(t, m.Client)
	saturateWrites(t.Context(), t, conn)
	other := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	client := &http.Client{Transport: &http.Transport{DialContext: other.DialContext}}
	defer client.CloseIdleConnections()
	writeOverHTTP(t, client, m.Client, "")
	health := &pb.PutRequest{Key: []byte("/muster/v1/health/default/other/a")}
	for range 10 {
		txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: health}}}}
		if _, err := pb.NewKVClient(conn).Txn(harness.Within(t, harness.WaitTimeout), txn); err != nil {
			t.Errorf("a health change on the flooding connection: %v", err)
		}
	}
}

func TestManyWrongPasswordsNeverLookLikeAnOutage(t *testing.T) {
	m := startSmallMember(t)
	prepareUsers(t, m.Client, heavyLoad{})
	cl := harness.Connect(t, m.Client)
	for range 4 {
		_, err := cl.Authenticate(harness.Within(t, harness.WaitTimeout), "heavy", "old")
		if !errors.Is(err, rpctypes.ErrAuthFailed) {
			t.Fatalf("a wrong password: %v", err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var wg sync.WaitGroup
	var throttled sync.Map
	var routesThrottled atomic.Int64
	routes := []string{"GET /v1/services", "GET /v1/inspect/keys", "GET /v2/keys/a", "POST /v1/locks/l", "POST /v3/kv/range", "POST /v3/auth/authenticate"}
	for range 25 {
		for _, route := range routes {
			method, path, _ := strings.Cut(route, " ")
			q := harness.Must[*http.Request](t)(http.NewRequestWithContext(ctx, method, "http://"+m.Client+path,
				strings.NewReader(`{"name": "heavy", "password": "old"}`)))
			q.SetBasicAuth("heavy", "old")
			wg.Go(func() {
				switch code, text := answerOf(http.DefaultClient, q); {
				case code == http.StatusTooManyRequests:
					if _, before := throttled.Swap(route, true); !before && routesThrottled.Add(1) == int64(len(routes)) {
						cancel()
					}
				case code == 0 && ctx.Err() != nil:
				case code != http.StatusUnauthorized && (code != http.StatusBadRequest || !strings.HasPrefix(path, "/v3/")):
					t.Errorf("%s: %d %s", route, code, text)
				}
			})
		}
	}
	harness.Must[*clientv3.AuthenticateResponse](t)(cl.Authenticate(harness.Within(t, harness.WaitTimeout),
		"light", "light"))
	wg.Wait()
	for _, route := range routes {
		if _, ok := throttled.Load(route); !ok {
			t.Errorf("%s was never answered with 429", route)
		}
	}
}
