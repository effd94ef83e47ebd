package e2e

import (
	"bufio"
	"context"
	"flag"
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
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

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
	held        atomic.Int64
}

// repeat calls open n times, a few at once, and counts the successes.
func (l *leak) repeat(n int, open func(i int) bool) {
	var next atomic.Int64
	var workers sync.WaitGroup
	for range 32 {
		workers.Go(func() {
			for i := int(next.Add(1)); i <= n; i = int(next.Add(1)) {
				if open(i) {
					l.held.Add(1)
				}
			}
		})
	}
	workers.Wait()
}

// overGRPC spreads n calls of open over the given number of connections.
func (l *leak) overGRPC(t *testing.T, conns, n int, open func(context.Context, *grpc.ClientConn) bool) {
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	all := make([]*grpc.ClientConn, conns)
	for i := range all {
		all[i] = must[*grpc.ClientConn](t)(grpc.NewClient(l.addr, plain))
		context.AfterFunc(l.ctx, func() { _ = all[i].Close() })
	}
	ctx := metadata.AppendToOutgoingContext(l.ctx, "token", l.token)
	l.repeat(n, func(i int) (held bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer func() {
			if !held {
				cancel()
			}
		}()
		return open(ctx, all[(i-1)*conns/n])
	})
}

// overHTTP sends n requests, each on its own connection. The path has a verb for a number.
func (l *leak) overHTTP(n int, method, path, body string) {
	l.repeat(n, func(i int) bool {
		conn, err := new(net.Dialer).DialContext(l.ctx, "tcp", l.addr)
		if err != nil {
			return false
		}
		_, _ = fmt.Fprintf(conn, "%s %s HTTP/1.1\r\nHost: localhost\r\nAuthorization: %s\r\n"+
			"Accept: text/event-stream\r\nContent-Length: %d\r\n\r\n%s",
			method, fmt.Sprintf(path, i), l.token, len(body), body) // reading reports a failure
		// A refused event stream has status 200 too, but its connection ends.
		r, err := http.ReadResponse(bufio.NewReaderSize(conn, 256), nil)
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

// leakShapes each try at least ten times what fits.
var leakShapes = []struct {
	name  string
	tries int
	run   func(t *testing.T, l *leak, n int)
}{
	{"watches", 75_000, func(t *testing.T, l *leak, n int) { l.overGRPC(t, 1, n, leakWatch) }},
	{"connections", 75_000, func(t *testing.T, l *leak, n int) { l.overGRPC(t, 2000, n, leakWatch) }},
	{"observers", 30_000, func(t *testing.T, l *leak, n int) { l.overGRPC(t, 10, n, leakObserver) }},
	{"gateway", 25_000, func(_ *testing.T, l *leak, n int) {
		l.overHTTP(n, http.MethodPost, "/v3/watch?n=%d", `{"create_request":{"key":"aWRsZQ=="}}`)
	}},
	{"events", 40_000, func(_ *testing.T, l *leak, n int) { l.overHTTP(n, http.MethodGet, "/v1/services/s%d", "") }},
}

func TestLeaksLeaveSmallMembersAlive(t *testing.T) {
	if !*leaks {
		t.Skip("run it with make leaks")
	}
	t.Run("anonymous", func(t *testing.T) { surviveLeaks(t, "", "") })
	t.Run("root", func(t *testing.T) { surviveLeaks(t, "root", "p") })
}

// surviveLeaks sends each shape to the next member. All clients have the same user and address.
func surviveLeaks(t *testing.T, user, password string) {
	c := cluster.New(t, muster, host, 3, "--heartbeat-interval=100", "--election-timeout=1000")
	var memories []*cgroup.Memory
	for _, m := range c.Members {
		memory := must[*cgroup.Memory](t)(cgroup.NewMemory(t.Context(), 256<<20))
		t.Cleanup(func() { m.Kill(); _ = memory.Remove() })
		memories = append(memories, memory)
		if err := m.Exec(memory.Command(append([]string{muster}, m.CommandArgs()...)...)...); err != nil {
			t.Fatal(err)
		}
	}
	c.AwaitServing(t)
	if user != "" {
		enableAuth(t, c.Members[0])
	}
	cfg := sdk.Config{Endpoints: c.Endpoints(), Username: user, Password: password}
	client := must[*sdk.Client](t)(sdk.Open(t.Context(), cfg))
	defer client.Close()
	session := must[*sdk.Session](t)(sdk.NewSession(t.Context(), client, sdk.WithTTL(10*time.Second)))
	leader := must[*election.Leadership](t)(election.New(session, "leader").Campaign(t.Context(), nil))
	must[sdk.PutResult](t)(client.Put(t.Context(), "observed/1", nil))

	for i, shape := range leakShapes {
		t.Run(shape.name, func(t *testing.T) {
			m := c.Members[i%len(c.Members)]
			l := &leak{ctx: t.Context(), addr: m.Client}
			ctl := []string{"ctl", "--endpoints=" + m.Client}
			if user != "" {
				l.token, ctl = logInOverHTTP(t, m.Client, user, password), append(ctl, "--user="+user+":"+password)
			}
			shape.run(t, l, shape.tries)
			peak := must[int64](t)(memories[i%len(memories)].TakePeak())
			t.Logf("%d of %d are held; the peak is %d MiB", l.held.Load(), shape.tries, peak>>20)
			if held := int(l.held.Load()); held < 1000 || held > shape.tries/10 {
				t.Error("want at least 1000, and at most a tenth")
			}

			if r := runProgram(t, nil, "", muster, append(ctl, "lock", "job", "--", "true")...); r.code != 0 {
				t.Errorf("another program gets no lock: %s", r.stderr)
			}
			r := runProgram(t, nil, "", muster, append(ctl, "doctor")...)
			if !strings.Contains(r.stdout, "3 members") && !strings.Contains(r.stdout, "may run out of memory") {
				t.Errorf("doctor does not see the cluster: %s%s", r.stdout, r.stderr)
			}
			for n, m := range c.Members {
				if m.Process.Ended() || must[int64](t)(memories[n].CountOOMKills()) > 0 {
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
	q := must[*http.Request](t)(http.NewRequestWithContext(t.Context(), http.MethodPost, url, body))
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	_, token, _ = strings.Cut(string(must[[]byte](t)(io.ReadAll(r.Body))), `"token":"`)
	token, _, _ = strings.Cut(token, `"`)
	return token
}
