package overload

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func init() {
	stalledSuites = append(stalledSuites,
		stalledSuite{"member-grpc", func(t *testing.T) stalledTarget { return startStalledGRPC(t, false) }},
		stalledSuite{"member-grpc-waits", func(t *testing.T) stalledTarget { return startStalledGRPC(t, true) }})
}

// A largeCall is a call with a large or unbounded response. Methods that have no largeCall are
// tested with generic clients, which work for any method.
type largeCall struct {
	method, variant string
	request         proto.Message
	repeat          int // number of additional times to send the request
	root, quick     bool
}

func largeCalls() []largeCall {
	prefix := func(p string) *pb.RangeRequest {
		return &pb.RangeRequest{Key: []byte(p + "/"), RangeEnd: []byte(p + "0")}
	}
	reads := func(n int) []*pb.RequestOp {
		return slices.Repeat([]*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: prefix("/big")}}}, n)
	}
	write := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("/none")}}}
	watch := func(p string, from int64) *pb.WatchRequest {
		create := &pb.WatchCreateRequest{Key: prefix(p).Key, RangeEnd: prefix(p).RangeEnd, StartRevision: from, PrevKv: true, Fragment: true}
		return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	}
	sorted := prefix("/many")
	sorted.SortTarget, sorted.Limit = pb.RangeRequest_VALUE, 1
	const kv = "etcdserverpb.KV/"
	return []largeCall{
		{method: kv + "Range", request: prefix("/big")},
		{method: kv + "Range", variant: "small values", request: prefix("/many"), quick: true},
		{method: kv + "Range", variant: "sorted", request: sorted},
		{method: kv + "RangeStream", request: prefix("/many")},
		{method: kv + "Txn", request: &pb.TxnRequest{Success: reads(1)}, quick: true},
		{method: kv + "Txn", variant: "12 ranges", request: &pb.TxnRequest{Success: reads(12)}},
		{method: kv + "Txn", variant: "128 ranges", request: &pb.TxnRequest{Success: reads(128)}},
		{method: kv + "Txn", variant: "write", request: &pb.TxnRequest{Success: append(reads(1), write)}},
		{method: kv + "Txn", variant: "write and 12 ranges", request: &pb.TxnRequest{Success: append(reads(12), write)}},
		{method: "etcdserverpb.Watch/Watch", variant: "history", request: watch("/big", 1), quick: true},
		{method: "etcdserverpb.Watch/Watch", variant: "small events", request: watch("/many", 1)},
		{method: "etcdserverpb.Watch/Watch", variant: "100 watchers", request: watch("/light", 0), repeat: 99},
		{method: "etcdserverpb.Lease/LeaseTimeToLive", request: &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true}},
		{method: "etcdserverpb.Lease/LeaseKeepAlive", request: &pb.LeaseKeepAliveRequest{ID: 2}, repeat: 2000},
		{method: "musterpb.Sequence/Append", request: &musterpb.AppendRequest{Prefix: []byte("/s/")}, repeat: 2000},
		{method: "etcdserverpb.Auth/RoleGet", request: &pb.AuthRoleGetRequest{Role: "heavy"}},
		{method: "etcdserverpb.Maintenance/Snapshot", request: &pb.SnapshotRequest{}, root: true},
		{method: "musterpb.Backup/Base", request: new(emptypb.Empty), root: true},
		{method: "musterpb.Backup/Log", request: new(emptypb.Empty), root: true},
		{method: "etcdserverpb.Maintenance/HashKV", request: &pb.HashKVRequest{}, root: true},
		{method: "v3lockpb.Lock/Lock", request: namedRequest("/lock", 0, nil)},
		{method: "v3electionpb.Election/Campaign", request: namedRequest("/election", 0, nil)},
		{method: "v3electionpb.Election/Leader", request: namedRequest("/election", 0, nil)},
		{method: "v3electionpb.Election/Observe", request: namedRequest("/election", 0, nil), quick: true},
	}
}

// namedRequest returns a request for the lock or election service, which use the same field
// numbers.
func namedRequest(name string, lease uint64, value []byte) proto.Message {
	b := protowire.AppendString(protowire.AppendTag(nil, 1, protowire.BytesType), name)
	b = protowire.AppendVarint(protowire.AppendTag(b, 2, protowire.VarintType), lease)
	m := new(emptypb.Empty)
	m.ProtoReflect().SetUnknown(protowire.AppendBytes(protowire.AppendTag(b, 3, protowire.BytesType), value))
	return m
}

// startStalledGRPC starts a member for the routes with many waiting calls, or for all others.
func startStalledGRPC(t *testing.T, waits bool) stalledTarget {
	password := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(password, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	m := harness.NewMember(t, "stalled", "--initial-root-password-file="+password, "--bcrypt-cost=4",
		"--unsafe-no-fsync", "--auth-token-ttl=86400")
	startOnSmallHost(t, m, 2*17<<20+256<<20) // the limit below, for the 17 MiB of seedLargeCalls
	root := loginGRPC(t, m.Client, "root")
	for _, name := range []string{"heavy", "light"} {
		root.must(t, "etcdserverpb.Auth/UserAdd", &pb.AuthUserAddRequest{Name: name, Password: "secret"})
		root.must(t, "etcdserverpb.Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: name})
		root.must(t, "etcdserverpb.Auth/UserGrantRole", &pb.AuthUserGrantRoleRequest{User: name, Role: name})
		root.grant(t, name, "/", "0")
	}
	seedLargeCalls(t, root)
	heavy, light := loginGRPC(t, m.Client, "heavy"), loginGRPC(t, m.Client, "light")

	var routes []stalledRoute
	add := func(call largeCall) {
		first, user := len(routes), heavy
		if call.root {
			user = root
		}
		name, body := strings.TrimSpace(call.method+" "+call.variant), bytes.Repeat(grpcMessage(t, call.request), 1+call.repeat)
		routes = append(routes,
			stalledRoute{name: name + " (no window)", quick: call.quick, stall: stallGRPC(m.Client, call.method, user.token, 0, body, call.repeat == 0)})
		if call.variant != "generic" {
			routes = append(routes,
				stalledRoute{name: name + " (socket not read)", stall: stallGRPC(m.Client, call.method, user.token, 1<<30, body, call.repeat == 0)},
				stalledRoute{name: name + " (one connection)", stall: user.stallStream(call)})
		}
		if call.variant == "write and 12 ranges" {
			// This reply has 12 * 5 MB. The 256 MiB cover only the 40 MiB of the budget:
			// docs/operate/sizing.md adds three times the size of a reply over 20 MiB. Two suffice
			// here: the reply being built, and the last one, whose pages are not yet returned.
			for i := first; i < len(routes); i++ {
				routes[i].extra = 2 * 12 * 5_000_000
			}
		}
	}
	for _, call := range largeCalls() {
		add(call)
	}
	for i := range 10 { // only members serve this call
		in := registry.Instance{
			NS: "default", Svc: "big", ID: fmt.Sprint("i", i), Worker: true, Version: strings.Repeat("v", 500_000),
		}
		root.must(t, "etcdserverpb.KV/Put", &pb.PutRequest{Key: []byte(in.Ref().InstanceKey()), Value: in.Encode()})
	}
	add(largeCall{method: "musterpb.Registry/Follow", request: harness.FollowRequest("default", "big")})
	for _, row := range access.Methods() {
		method := row.Service + "/" + row.Name
		add(largeCall{method: method, variant: "generic", request: new(emptypb.Empty)})
		routes = append(routes, stalledRoute{name: method + " (upload)", quick: row.Name == "Put", stall: stallUpload(m.Client, method, heavy.token)})
	}
	// This call comes last because the revisions that it creates increase the amount of stored
	// data.
	add(largeCall{method: "etcdserverpb.KV/Put", variant: "prev_kv", request: &pb.PutRequest{Key: []byte("/previous"), IgnoreValue: true, PrevKv: true}})
	if waits {
		routes = heavy.crowds(t, m.Client)
	}

	dataBytes := func() int64 {
		status := new(pb.StatusResponse)
		if err := root.call(t, "etcdserverpb.Maintenance/Status", &pb.StatusRequest{}, status); err != nil {
			t.Error(err)
		}
		return status.DbSizeInUse
	}
	seeded := dataBytes()
	added := func() int64 { return dataBytes() - seeded }
	return stalledTarget{pid: m.Cmd.Process.Pid, limit: 2*seeded + 256<<20, added: added, routes: routes, probe: func() error {
		if err := light.call(t, "etcdserverpb.KV/Put", &pb.PutRequest{Key: []byte("/light/k")}, new(pb.PutResponse)); err != nil {
			return err
		}
		return light.call(t, "etcdserverpb.KV/Range", &pb.RangeRequest{Key: []byte("/big/1")}, new(pb.RangeResponse))
	}}
}

// seedLargeCalls stores about 5 MB for each kind of call.
func seedLargeCalls(t *testing.T, root grpcUser) {
	value := make([]byte, 500_000)
	for id := range int64(2) {
		root.must(t, "etcdserverpb.Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: id + 1, TTL: 86400})
	}
	for i := range 10 {
		root.must(t, "etcdserverpb.KV/Put", &pb.PutRequest{Key: fmt.Appendf(nil, "/big/%d", i), Value: value})
		root.must(t, "etcdserverpb.KV/Put", &pb.PutRequest{Key: fmt.Appendf(nil, "/long/%d%s", i, value[:200_000]), Lease: 1})
	}
	for batch := range 100 {
		txn := new(pb.TxnRequest)
		for i := range 100 {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "/many/%d/%d", batch, i), Value: value[:480]}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		root.must(t, "etcdserverpb.KV/Txn", txn)
	}
	root.must(t, "etcdserverpb.KV/Put", &pb.PutRequest{Key: []byte("/previous"), Value: value[:40_000]})
	root.grant(t, "heavy", strings.Repeat("x", len(value)), "")
	root.must(t, "v3lockpb.Lock/Lock", namedRequest("/lock", 2, nil))
	root.must(t, "v3electionpb.Election/Campaign", namedRequest("/election", 2, value))
}

// grpcUser makes a user's calls on one connection. A stream on that connection stalls if the test
// does not read it.
type grpcUser struct {
	conn  *grpc.ClientConn
	token string
}

func loginGRPC(t *testing.T, addr, name string) grpcUser {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(64<<10), grpc.WithInitialConnWindowSize(1<<20))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	r, err := pb.NewAuthClient(conn).Authenticate(harness.Within(t, harness.WaitTimeout),
		&pb.AuthenticateRequest{Name: name, Password: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	return grpcUser{conn, r.Token}
}

func (u grpcUser) call(t *testing.T, method string, request, reply proto.Message) error {
	return u.conn.Invoke(metadata.AppendToOutgoingContext(harness.Within(t, harness.WaitTimeout), "token", u.token),
		"/"+method, request, reply)
}

func (u grpcUser) must(t *testing.T, method string, request proto.Message) {
	t.Helper()
	if err := u.call(t, method, request, new(emptypb.Empty)); err != nil {
		t.Fatalf("%s: %v", method, err)
	}
}

func (u grpcUser) grant(t *testing.T, role, key, end string) {
	t.Helper()
	u.must(t, "etcdserverpb.Auth/RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{
		Name: role, Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(key), RangeEnd: []byte(end)},
	})
}

type cancelOnClose context.CancelFunc

func (c cancelOnClose) Close() error {
	c()
	return nil
}

// stallStream returns a client that makes a call on the user's connection and reads nothing.
func (u grpcUser) stallStream(call largeCall) func(*testing.T) io.Closer {
	return func(t *testing.T) io.Closer {
		t.Helper()
		ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "token", u.token))
		s, err := u.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: call.repeat > 0}, "/"+call.method)
		for i := 0; i <= call.repeat && err == nil; i++ {
			err = s.SendMsg(call.request)
		}
		if err != nil {
			t.Error(err)
		}
		return cancelOnClose(cancel)
	}
}

// crowds returns test cases in which each stalled client opens many calls or watchers on a single
// connection.
func (u grpcUser) crowds(t *testing.T, addr string) []stalledRoute {
	const calls, watchers = 30, 500
	many := func(stall func(*testing.T) io.Closer) func(*testing.T) io.Closer {
		return func(t *testing.T) io.Closer {
			for range calls - 1 {
				client := stall(t)
				t.Cleanup(func() { client.Close() })
			}
			return stall(t)
		}
	}
	// open ignores errors, because the member refuses most of these calls.
	open := func(conn *grpc.ClientConn, method string, n int, request func() proto.Message) func(*testing.T) io.Closer {
		return func(t *testing.T) io.Closer {
			ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "token", u.token))
			s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: n != 1}, "/"+method)
			for i := 0; i < n && err == nil; i++ {
				err = s.SendMsg(request())
			}
			return cancelOnClose(cancel)
		}
	}
	keys := 0
	watch := func() proto.Message {
		keys++
		create := &pb.WatchCreateRequest{Key: fmt.Appendf(nil, "/idle/%d/", keys), RangeEnd: fmt.Appendf(nil, "/idle/%d0", keys)}
		return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	}
	conn := loginGRPC(t, addr, "heavy").conn
	return []stalledRoute{
		{name: "many watch streams", stall: many(open(conn, "etcdserverpb.Watch/Watch", 1, watch))},
		{name: "many watchers", stall: open(conn, "etcdserverpb.Watch/Watch", watchers, watch)},
		{name: "many idle keep-alive streams", stall: many(open(conn, "etcdserverpb.Lease/LeaseKeepAlive", 0, nil))},
		{name: "many idle append streams", stall: many(open(conn, "musterpb.Sequence/Append", 0, nil))},
		{name: "many calls without a request", stall: many(open(conn, "etcdserverpb.KV/Range", 0, nil))},
		{name: "many lock waiters", stall: many(open(conn, "v3lockpb.Lock/Lock", 1, func() proto.Message { return namedRequest("/lock", 0, nil) }))},
	}
}

func grpcMessage(t *testing.T, m proto.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(b))), b...)
}

// maxFrame is HTTP/2's default frame size.
const maxFrame = 16 << 10

// grpcOpening returns the bytes that open an HTTP/2 connection and make one call. The body must fit
// in a stream's flow-control window.
func grpcOpening(method, token string, window uint32, body []byte, complete bool) string {
	// Writes to a Buffer do not fail.
	var block, out bytes.Buffer
	e := hpack.NewEncoder(&block)
	for pair := range slices.Chunk([]string{
		":method", "POST", ":scheme", "http", ":authority", "localhost", ":path", "/" + method, "content-type", "application/grpc", "token", token,
	}, 2) {
		_ = e.WriteField(hpack.HeaderField{Name: pair[0], Value: pair[1]})
	}
	out.WriteString(http2.ClientPreface)
	f := http2.NewFramer(&out, nil)
	_ = f.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: window})
	_ = f.WriteWindowUpdate(0, 1<<30)
	_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true})
	for part := range slices.Chunk(body, maxFrame) {
		_ = f.WriteData(1, false, part)
	}
	if complete {
		_ = f.WriteData(1, true, nil)
	}
	return out.String()
}

// stallGRPC returns a client that makes a call with the given flow-control window and reads
// nothing.
func stallGRPC(addr, method, token string, window uint32, body []byte, complete bool) func(*testing.T) io.Closer {
	return stallAfter(addr, grpcOpening(method, token, window, body, complete))
}

// stallUpload returns a client that sends all but the end of a large request, as fast as flow
// control allows.
func stallUpload(addr, method, token string) func(*testing.T) io.Closer {
	const size, window = 1_400_000, 60_000
	open := stallAfter(addr)
	opening := grpcOpening(method, token, 0, append(binary.BigEndian.AppendUint32([]byte{0}, size), make([]byte, window)...), false)
	zeros := make([]byte, maxFrame)
	return func(t *testing.T) io.Closer {
		conn := open(t).(net.Conn)
		go func() {
			_, err := io.WriteString(conn, opening)
			f := http2.NewFramer(conn, conn)
			for left := size - window - 1; err == nil && left > 0; {
				var frame http2.Frame
				frame, err = f.ReadFrame()
				update, ok := frame.(*http2.WindowUpdateFrame)
				if !ok || update.StreamID != 1 {
					continue
				}
				for allowed := min(left, int(update.Increment)); allowed > 0 && err == nil; {
					n := min(allowed, maxFrame)
					allowed, left, err = allowed-n, left-n, f.WriteData(1, false, zeros[:n])
				}
			}
		}()
		return conn
	}
}
