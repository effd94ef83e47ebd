package long

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cgroup"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

var leaks = flag.Bool("leaks", false, "overload members that have 256 MiB with streams (make leaks)")

// A leak is a program that opens streams at one member and never closes them.
type leak struct {
	ctx         context.Context
	addr, token string
	tried, held atomic.Int64
}

// leakTries is the most that a leak tries.
const leakTries = 100_000

// repeat calls open, a few at once, until it has tried ten times what the member has accepted.
func (l *leak) repeat(open func(i int) bool) {
	var workers sync.WaitGroup
	for range 32 {
		workers.Go(func() {
			for l.tried.Load() < min(10*max(l.held.Load(), 100), leakTries) {
				if open(int(l.tried.Add(1))) {
					l.held.Add(1)
				}
			}
		})
	}
	workers.Wait()
}

// overGRPC fills the given number of connections in turn, with each calls of open.
func (l *leak) overGRPC(t *testing.T, conns, each int, open func(context.Context, *grpc.ClientConn) bool) {
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	all := make([]*grpc.ClientConn, conns)
	for i := range all {
		all[i] = harness.Must[*grpc.ClientConn](t)(grpc.NewClient(l.addr, plain))
		context.AfterFunc(l.ctx, func() { _ = all[i].Close() })
	}
	ctx := metadata.AppendToOutgoingContext(l.ctx, "token", l.token)
	l.repeat(func(i int) (held bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer func() {
			if !held {
				cancel()
			}
		}()
		return open(ctx, all[i/each%conns])
	})
}

// dialFromAfar connects from another address than the operator's, whose first connections a full
// member still accepts.
func dialFromAfar(ctx context.Context, addr string) (net.Conn, error) {
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(2+rand.N(8)))}}
	return d.DialContext(ctx, "tcp", addr)
}

// idleGRPC leaves each connection open after one call.
func (l *leak) idleGRPC() {
	ctx := metadata.AppendToOutgoingContext(l.ctx, "token", l.token)
	l.repeat(func(int) bool {
		conn, err := grpc.NewClient("passthrough:///"+l.addr, grpc.WithContextDialer(dialFromAfar),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithReadBufferSize(0), grpc.WithWriteBufferSize(0))
		if err != nil {
			return false
		}
		q := &pb.RangeRequest{Key: []byte("idle"), Serializable: true}
		if _, err := pb.NewKVClient(conn).Range(ctx, q); err != nil {
			_ = conn.Close()
			return false
		}
		context.AfterFunc(l.ctx, func() { _ = conn.Close() })
		return true
	})
}

// overHTTP sends each request on its own connection. The path has a verb for a number.
func (l *leak) overHTTP(t *testing.T, method, path, body string) {
	l.repeat(func(i int) bool {
		conn, err := new(net.Dialer).DialContext(l.ctx, "tcp", l.addr)
		if err != nil {
			return false
		}
		_ = conn.SetDeadline(time.Now().Add(20 * time.Second)) // TCP supports deadlines
		_, _ = fmt.Fprintf(conn, "%s %s HTTP/1.1\r\nHost: localhost\r\nAuthorization: %s\r\n"+
			"Accept: text/event-stream\r\nContent-Length: %d\r\n\r\n%s",
			method, fmt.Sprintf(path, i), l.token, len(body), body) // reading reports a failure
		// A refused event stream has status 200 too, but its connection ends.
		r, err := http.ReadResponse(bufio.NewReaderSize(conn, 256), nil)
		if errors.Is(err, os.ErrDeadlineExceeded) && l.tried.Swap(leakTries) < leakTries {
			t.Errorf("request %d was neither served nor refused", i)
		}
		if err != nil || r.StatusCode != http.StatusOK || r.Close {
			_ = conn.Close()
			return false
		}
		context.AfterFunc(l.ctx, func() { _ = conn.Close() })
		return true
	})
}

func leakWatch(ctx context.Context, conn *grpc.ClientConn) bool {
	s, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return false
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("idle")}}
	_ = s.Send(&pb.WatchRequest{RequestUnion: create}) // Recv reports the error
	r, err := s.Recv()
	return err == nil && !r.Canceled
}

// leakObserver observes the test's election. The request is a v3electionpb.LeaderRequest, whose
// first field is a name, as a key is in a RangeRequest.
func leakObserver(ctx context.Context, conn *grpc.ClientConn) bool {
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/v3electionpb.Election/Observe")
	if err == nil {
		_ = s.SendMsg(&pb.RangeRequest{Key: []byte("observed")}) // RecvMsg reports the error
		err = s.RecvMsg(new(pb.AuthEnableResponse))
	}
	return err == nil
}

var leakShapes = []struct {
	name string
	run  func(t *testing.T, l *leak)
}{
	{"watches", func(t *testing.T, l *leak) { l.overGRPC(t, 1, 1, leakWatch) }},
	{"connections", func(t *testing.T, l *leak) { l.overGRPC(t, 2000, 37, leakWatch) }},
	{"observers", func(t *testing.T, l *leak) { l.overGRPC(t, 10, 3000, leakObserver) }},
	{"gateway", func(t *testing.T, l *leak) {
		l.overHTTP(t, http.MethodPost, "/v3/watch?n=%d", `{"create_request":{"key":"aWRsZQ=="}}`)
	}},
	{"events", func(t *testing.T, l *leak) { l.overHTTP(t, http.MethodGet, "/v1/services/s%d", "") }},
	{"idle", func(_ *testing.T, l *leak) { l.idleGRPC() }},
}

func TestLeaksLeaveSmallMembersAlive(t *testing.T) {
	if !*leaks {
		t.Skip("run it with make leaks")
	}
	t.Run("anonymous", func(t *testing.T) { surviveLeaks(t, "", "") })
	t.Run("root", func(t *testing.T) { surviveLeaks(t, "root", "p") })
}

// surviveLeaks sends each shape to the next member. All clients have the same user.
func surviveLeaks(t *testing.T, user, password string) {
	c := cluster.New(t, harness.Muster, harness.Host, 3, "--heartbeat-interval=100", "--election-timeout=1000")
	var memories []*cgroup.Memory
	for _, m := range c.Members {
		memory := harness.Must[*cgroup.Memory](t)(cgroup.NewMemory(t.Context(), 256<<20))
		t.Cleanup(func() { m.Kill(); _ = memory.Remove() })
		memories = append(memories, memory)
		if err := m.Exec(memory.Command(append([]string{harness.Muster}, m.CommandArgs()...)...)...); err != nil {
			t.Fatal(err)
		}
	}
	c.AwaitServing(t)
	if user != "" {
		harness.EnableAuth(t, c.Members[0])
	}
	cfg := sdk.Config{Endpoints: c.Endpoints(), Username: user, Password: password}
	client := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), cfg))
	defer client.Close()
	session := harness.Must[*sdk.Session](t)(sdk.NewSession(t.Context(), client, sdk.WithTTL(10*time.Second)))
	defer session.Close(t.Context())
	leader := harness.Must[*election.Leadership](t)(election.New(session, "leader").Campaign(t.Context(), nil))
	harness.Must[sdk.PutResult](t)(client.Put(t.Context(), "observed/1", nil))

	for i, shape := range leakShapes {
		t.Run(shape.name, func(t *testing.T) {
			m := c.Members[i%len(c.Members)]
			l := &leak{ctx: t.Context(), addr: m.Client}
			ctl := []string{"ctl", "--endpoints=" + m.Client}
			if user != "" {
				l.token, ctl = logInOverHTTP(t, m.Client, user, password), append(ctl, "--user="+user+":"+password)
			}
			shape.run(t, l)
			peak := harness.Must[int64](t)(memories[i%len(memories)].TakePeak())
			t.Logf("%d of %d are held; the peak is %d MiB", l.held.Load(), l.tried.Load(), peak>>20)
			if held := int(l.held.Load()); held < 1000 || held > leakTries/10 {
				t.Error("want at least 1000, and at most a tenth")
			}

			if r := harness.RunProgram(t, nil, "", harness.Muster,
				append(ctl, "lock", "job", "--", "true")...); r.Code != 0 {
				t.Errorf("another program gets no lock: %s", r.Stderr)
			}
			r := harness.RunProgram(t, nil, "", harness.Muster, append(ctl, "doctor")...)
			if !strings.Contains(r.Stdout, m.Name+" refuses new watches") || strings.Contains(r.Stdout, "not checked") {
				t.Errorf("doctor must make all checks, and name the full member: %s%s", r.Stdout, r.Stderr)
			}
			for n, m := range c.Members {
				if m.Process.Ended() || harness.Must[int64](t)(memories[n].CountOOMKills()) > 0 {
					t.Errorf("%s was killed", m.Name)
				}
			}
			if err := leader.Verify(t.Context()); err != nil {
				t.Errorf("the leader has lost its lease or its election: %v", err)
			}
		})
	}
}

func logInOverHTTP(t *testing.T, addr, user, password string) (token string) {
	body := strings.NewReader(fmt.Sprintf(`{"name":%q,"password":%q}`, user, password))
	url := "http://" + addr + "/v3/auth/authenticate"
	q := harness.Must[*http.Request](t)(http.NewRequestWithContext(t.Context(), http.MethodPost, url, body))
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	_, token, _ = strings.Cut(string(harness.Must[[]byte](t)(io.ReadAll(r.Body))), `"token":"`)
	token, _, _ = strings.Cut(token, `"`)
	return token
}
