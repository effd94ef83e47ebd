package probe

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestARemoteCheckNeverReachesLoopback(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	_, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	var p Prober
	if got := p.Probe(t.Context(), registry.Check{
		Kind: registry.CheckHTTP, Target: server.URL, Confined: true,
	}); got.Status != registry.StatusPassing {
		t.Fatalf("a local caller's check: %+v", got)
	}
	for _, host := range []string{"127.0.0.1", "localhost", "", "0.0.0.0", "::ffff:127.0.0.1"} {
		for _, kind := range []registry.CheckKind{
			registry.CheckHTTP, registry.CheckTCP, registry.CheckUDP, registry.CheckGRPC,
		} {
			c := registry.Check{Kind: kind, Target: net.JoinHostPort(host, port), Confined: true, Remote: true}
			if kind == registry.CheckHTTP {
				c.Target = "http://" + c.Target
			}
			if got := p.Probe(t.Context(), c); got.Status != registry.StatusCritical ||
				!strings.Contains(got.Output, "loopback") {
				t.Errorf("%s %s: got %+v", kind, c.Target, got)
			}
		}
	}
	for _, addr := range []string{"[::1]:1", "[::1%lo]:1", "[::]:1", "127.9.9.9:1"} {
		if a := (attempt{Remote: true}); a.checkAddr("", addr, nil) == nil {
			t.Errorf("%s is allowed", addr)
		}
	}
}
