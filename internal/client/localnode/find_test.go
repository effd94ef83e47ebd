package localnode

import (
	"cmp"
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/testutil/must"
)

type healthServer struct {
	healthpb.UnimplementedHealthServer
	err   error
	agent Agent
}

func (s healthServer) Check(
	ctx context.Context, _ *healthpb.HealthCheckRequest,
) (*healthpb.HealthCheckResponse, error) {
	_ = grpc.SetHeader(ctx, s.agent.Header()) // nothing is sent yet
	return new(healthpb.HealthCheckResponse), s.err
}

// act makes l behave as the word says.
func act(t *testing.T, l net.Listener, behaviour string) {
	t.Cleanup(func() { l.Close() })
	switch behaviour {
	case "hangs":
	case "absent":
		l.Close()
	case "stale":
		l.(*net.UnixListener).SetUnlinkOnClose(false)
		l.Close()
	case "hangs up":
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				conn.Close()
			}
		}()
	default:
		s := grpc.NewServer()
		answers := map[string]error{"refuses": &Refusal{User: "ann", Node: "h1"}}
		agents := map[string]Agent{
			"h1": {Node: "h1", LocalRoles: true}, "h2": {Node: "h2", LocalRoles: true}, "unenrolled h1": {Node: "h1"},
		}
		healthpb.RegisterHealthServer(s, healthServer{err: answers[behaviour], agent: agents[behaviour]})
		go func() { _ = s.Serve(l) }()
		t.Cleanup(s.Stop)
	}
}

func TestAClientWithoutSettingsPrefersAnAgentThatAdmitsIt(t *testing.T) {
	for _, c := range []struct {
		own, system, port string
		want              string
		granted, refused  bool
	}{
		{"absent", "absent", "serves", "port", false, false},
		{"absent", "stale", "hangs up", "port", false, false},
		{"absent", "serves", "serves", "system", true, false},
		{"serves", "serves", "serves", "own", true, false},
		{"stale", "serves", "serves", "system", true, false},
		{"absent", "refuses", "serves", "port", false, true},
		{"absent", "refuses", "hangs up", "system", false, true},
		{"absent", "hangs", "serves", "port", false, false},
	} {
		root := must.Get(os.MkdirTemp("", "")) //nolint:usetesting // a test's name may be too long for a socket
		t.Cleanup(func() { os.RemoveAll(root) })
		port := must.Get(net.Listen("tcp", "127.0.0.1:0"))
		act(t, port, c.port)
		endpoints := map[string]string{"port": port.Addr().String()}
		for name, behaviour := range map[string]string{"own": c.own, "system": c.system} {
			path := SocketOf(filepath.Join(root, name))
			if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
			act(t, must.Get(net.Listen("unix", path)), behaviour)
			endpoints[name] = "unix://" + path
		}

		timeout := cmp.Or(map[string]time.Duration{"hangs": 50 * time.Millisecond}[c.system], time.Minute)
		dirs := []string{filepath.Join(root, "own"), filepath.Join(root, "system")}
		r := find(t.Context(), dirs, endpoints["port"], timeout)
		if r.Endpoint != endpoints[c.want] || r.Granted != c.granted || (r.Refusal != nil) != c.refused {
			t.Errorf("%+v: got %+v", c, r)
		}
	}
}

func TestADenialLeadsOnlyToTheSocketOfThePortsAgent(t *testing.T) {
	for _, c := range []struct {
		socket, port     string
		granted, refused bool
	}{
		{"h1", "h1", true, false},
		{"refuses", "h1", false, true},
		{"h1", "h2", false, false},
		{"h1", "unenrolled h1", false, false},
		{"refuses", "serves", false, false},
	} {
		dir := must.Get(os.MkdirTemp("", "")) //nolint:usetesting // a test's name may be too long for a socket
		t.Cleanup(func() { os.RemoveAll(dir) })
		if err := os.Mkdir(filepath.Dir(SocketOf(dir)), 0o700); err != nil {
			t.Fatal(err)
		}
		act(t, must.Get(net.Listen("unix", SocketOf(dir))), c.socket)
		port := must.Get(net.Listen("tcp", "127.0.0.1:0"))
		act(t, port, c.port)

		r := findAfterDenial(t.Context(), []string{dir}, port.Addr().String(), time.Minute)
		stays := r.Endpoint == port.Addr().String()
		if stays == c.granted || r.Granted != c.granted || (r.Refusal != nil) != c.refused {
			t.Errorf("%+v: got %+v", c, r)
		}
	}
}
