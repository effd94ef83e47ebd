package server

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/coder/websocket"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// post sends a POST request. headers holds alternating names and values.
func post(t *testing.T, url, body string, headers ...string) (int, string) {
	t.Helper()
	q, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	q.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for i := 0; i < len(headers); i += 2 {
		q.Header.Set(headers[i], headers[i+1])
	}
	r, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return r.StatusCode, string(b)
}

func TestJSONMayHaveTextForBytesAndErrorsNameTheField(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	url := open(t, cfg).ClientURLs()[0]
	for _, c := range []struct {
		path, body, bytes string
		code              int
		want              string // substring of the response
	}{
		{"kv/put", `{"key":"grün","value":"an \"apple\""}`, "text", 200, `"revision":"2"`},
		{"kv/range", `{"key":"grün"}`, "text", 200, `"kvs":[{"key":"grün","create_revision":"2","mod_revision":"2","version":"1","value":"an \"apple\""}]`},
		{"kv/range", `{"key":"Z3LDvG4="}`, "base64", 200, `"key":"Z3LDvG4="`},
		{"kv/txn", `{"success":[{"requestRange":{"key":"grün"}}]}`, "text", 200, `"response_range":{"header":{"revision":"2"},"kvs":[{"key":"grün"`},
		{"kv/range", `{"key":"grün"}`, "", 400, `invalid value for bytes field key: \"grün\" (bytes fields must be base64-encoded; to send plain text, set the header \"Muster-Bytes: text\")`},
		{"kv/range", `{"keys":"grün"}`, "text", 400, `unknown field \"keys\"`},
		{"kv/range", `{"key":"grün"}`, "utf8", 400, `header Muster-Bytes: invalid value \"utf8\": use text or base64`},
		// A streaming call also reports the decoding error, and does not wait for a valid request.
		{"watch", `{"create_request":{"key":7}}`, "", 400, `{"error":{"code":3,"message":"proto: (line 1:26): invalid value for bytes field key: 7`},
		{"kv/put", `{"key":"/w==","value":"/w=="}`, "", 200, `"revision":"3"`},
		{"kv/range", `{"key":"a","range_end":"\u0000"}`, "text", 400, `mvccpb.KeyValue.key contains invalid UTF-8: repeat the request without the header Muster-Bytes`},
	} {
		code, body := post(t, url+"/v3/"+c.path, c.body, "Muster-Bytes", c.bytes)
		if code != c.code || !strings.Contains(body, c.want) {
			t.Errorf("%s %s as %q: %d %s, want %d and %s", c.path, c.body, c.bytes, code, body, c.code, c.want)
		}
	}
}

func TestJSONAPIEnforcesSizeLimitAndOrigin(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	s := open(t, cfg)
	url, kv := s.ClientURLs()[0], pb.NewKVClient(client(t, s))
	value := strings.Repeat("v", 1<<20)
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte(key), Value: []byte(value)}); err != nil {
			t.Fatal(err)
		}
	}
	if code, body := post(t, url+"/v3/kv/range", `{"key":"a","range_end":"f"}`, "Muster-Bytes", "text"); code != 200 || len(body) < 5<<20 {
		t.Errorf("a reply of 5 MiB: %d, %d bytes", code, len(body))
	}
	if code, body := post(t, url+"/v3/kv/put", `{"key":"a","value":"`+value+value[:3<<18]+`"}`, "Muster-Bytes", "text"); code != 400 || !strings.Contains(body, "request is too large") {
		t.Errorf("a value of 1.75 MiB: %d %.200s", code, body)
	}
	// Like etcd, a member does not read a message that is more than 512 KiB over the limit.
	if code, body := post(t, url+"/v3/kv/put", `{"key":"a","value":"`+value+value+`"}`, "Muster-Bytes", "text"); code != 429 || !strings.Contains(body, "larger than max") {
		t.Errorf("a value of 2 MiB: %d %.200s", code, body)
	}
	if code, body := post(t, url+"/v3/kv/put", `{"key":"a","value":"`+strings.Repeat(value, 4)+`"}`, "Muster-Bytes", "text"); code != 400 || !strings.Contains(body, "request body too large") {
		t.Errorf("a value of 4 MiB: %d %.200s", code, body)
	}
	for _, path := range []string{"/v3/kv/put", "/v3beta/kv/put", "/v3alpha/kv/put"} {
		if code, _ := post(t, url+path, `{"key":"YQ=="}`, "Origin", "https://elsewhere.example"); code != 403 {
			t.Errorf("%s from another site: %d", path, code)
		}
		if code, body := post(t, url+path, `{"key":"YQ=="}`); code != 200 {
			t.Errorf("%s: %d %s", path, code, body)
		}
	}
}

func TestAStreamOverJSONAnswersEachRequestBeforeTheNext(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	// Enable tracing to check that the member works although no trace collector is running.
	cfg.EnableDistributedTracing, cfg.Traces.PerMillion = true, ops.MaxPerMillion
	cfg.Traces.Collector = "127.0.0.1:1"
	url := open(t, cfg).ClientURLs()[0]
	requests, say := io.Pipe()
	q, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url+"/v3/watch", requests)
	if err != nil {
		t.Fatal(err)
	}
	first := make(chan error, 1)
	go func() { // the response header arrives only with the first reply
		_, err := io.WriteString(say, `{"create_request":{"key":"YQ=="}}`)
		first <- err
	}()
	r, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	answers := json.NewDecoder(r.Body)
	for id := range 3 {
		var got struct {
			Result struct {
				Created bool
				WatchID string `json:"watch_id"`
			}
		}
		if err := answers.Decode(&got); err != nil || !got.Result.Created || cmp.Or(got.Result.WatchID, "0") != fmt.Sprint(id) {
			t.Fatalf("answer %d: %v, %v", id, got, err)
		}
		if _, err := io.WriteString(say, `{"create_request":{"key":"YQ=="}}`); err != nil {
			t.Fatal(err)
		}
	}
	say.Close()
	if err := <-first; err != nil {
		t.Error(err)
	}
}

// The format of the WebSocket messages is not checked here. The tests in internal/test/differential
// compare it with etcd's.
func TestCrossOriginWebSocketIsRejected(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	cfg.CORS = []string{"https://console.example"}
	url := open(t, cfg).ClientURLs()[0]
	for origin, code := range map[string]int{"": 101, url: 101, "https://console.example": 101, "https://elsewhere.example": 403} {
		header := http.Header{}
		if origin != "" {
			header.Set("Origin", origin)
		}
		conn, r, err := websocket.Dial(t.Context(), url+"/v3/watch", &websocket.DialOptions{HTTPHeader: header})
		if r == nil || r.StatusCode != code {
			t.Errorf("from %q: %v, %v", origin, r, err)
		}
		if err == nil {
			conn.CloseNow()
		}
	}
}

func TestWebSocketRepliesWithResultOrError(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	s := open(t, cfg)
	kv, auth := pb.NewKVClient(client(t, s)), pb.NewAuthClient(client(t, s))
	if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("a"), Value: []byte("b")}); err != nil {
		t.Fatal(err)
	}
	ask := func(path, body, token string) string {
		conn, _, err := websocket.Dial(t.Context(), s.ClientURLs()[0]+path, &websocket.DialOptions{Subprotocols: []string{"Bearer", token}})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.CloseNow()
		if err := conn.Write(t.Context(), websocket.MessageText, []byte(body)); err != nil {
			t.Fatal(err)
		}
		_, answer, err := conn.Read(t.Context())
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		for err == nil { // a snapshot has several messages
			_, _, err = conn.Read(t.Context())
		}
		if websocket.CloseStatus(err) != websocket.StatusNormalClosure {
			t.Errorf("%s ends with %v", path, err)
		}
		return string(answer)
	}
	if got := ask("/v3/kv/range", `{"key":"YQ=="}`, "x"); !strings.Contains(got, `"value":"Yg=="`) {
		t.Errorf("a range: %s", got)
	}
	if got := ask("/v3/maintenance/snapshot", ``, "x"); !strings.Contains(got, `{"result":{`) {
		t.Errorf("a snapshot: %.100s", got)
	}
	if got := ask("/v3/watch", `{"create_request":{"key":7}}`, "x"); !strings.Contains(got, `invalid value for bytes field key: 7`) {
		t.Errorf("nonsense: %s", got)
	}
	for _, err := range []error{
		second(auth.UserAdd(t.Context(), &pb.AuthUserAddRequest{Name: "root", Password: "r"})),
		second(auth.UserGrantRole(t.Context(), &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})),
		second(auth.AuthEnable(t.Context(), &pb.AuthEnableRequest{})),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if got := ask("/v3/watch", `{"create_request":{"key":"YQ=="}}`, "x"); got != `{"error":{"code":16,"message":"etcdserver: invalid auth token"}}` {
		t.Errorf("with a bad token: %s", got)
	}
}

func second[T any](_ T, err error) error { return err }

func TestDisabledGatewayIsNotMounted(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	cfg.EnableGRPCGateway = false
	s := open(t, cfg)
	<-s.Ready() // Wait for readiness, because an unknown route returns 404 only after that.
	if code, _ := post(t, s.ClientURLs()[0]+"/v3/kv/range", `{"key":"YQ=="}`); code != 404 {
		t.Errorf("%d", code)
	}
}

// Clients that read keys without their values rely on the lease field to see that a lock is held.
func TestKeysOnlyLeavesOutValuesAndNothingElse(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	s := open(t, cfg)
	conn := client(t, s)
	kv := pb.NewKVClient(conn)
	if _, err := pb.NewLeaseClient(conn).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 600}); err != nil {
		t.Fatal(err)
	}
	for _, p := range []*pb.PutRequest{{Key: []byte("a"), Value: []byte("v"), Lease: 7}, {Key: []byte("b"), Lease: 7}, {Key: []byte("c"), Value: []byte("v")}} {
		if _, err := kv.Put(t.Context(), p); err != nil {
			t.Fatal(err)
		}
	}
	whole, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("d")})
	if err != nil {
		t.Fatal(err)
	}
	want := whole.Kvs
	for _, kv := range want {
		kv.Value = nil
	}
	only := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("d"), KeysOnly: true}
	check := func(where string, got []*mvccpb.KeyValue, err error) {
		t.Helper()
		if err != nil || !slices.EqualFunc(got, want, func(a, b *mvccpb.KeyValue) bool { return proto.Equal(a, b) }) {
			t.Errorf("%s: %v, %v; want %v", where, got, err, want)
		}
	}
	r, err := kv.Range(t.Context(), only)
	check("range", r.GetKvs(), err)
	one, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("a"), KeysOnly: true})
	check("one key", append(one.GetKvs(), want[1:]...), err)
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: only}}
	x, err := kv.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{read}})
	check("txn that reads", x.GetResponses()[0].GetResponseRange().GetKvs(), err)
	write := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("z")}}}
	x, err = kv.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{write, read}})
	check("txn that writes", x.GetResponses()[1].GetResponseRange().GetKvs(), err)
	parts, err := kv.RangeStream(t.Context(), only)
	if err != nil {
		t.Fatal(err)
	}
	var streamed []*mvccpb.KeyValue
	for {
		part, err := parts.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		streamed = append(streamed, part.GetRangeResponse().GetKvs()...)
	}
	check("stream", streamed, nil)
	code, body := post(t, s.ClientURLs()[0]+"/v3/kv/range", `{"key":"YQ==","range_end":"ZA==","keys_only":true}`)
	if code != 200 || strings.Count(body, `"lease":"7"`) != 2 || strings.Contains(body, `"value"`) {
		t.Errorf("JSON: %d %s", code, body)
	}
}
