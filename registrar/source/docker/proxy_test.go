package docker

import (
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/musterhq/muster/internal/registry"
)

// listen returns the port of a loopback server that calls serve before it closes each connection.
func listen(t *testing.T, serve func(net.Conn)) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			serve(conn)
			conn.Close()
		}
	}()
	return strings.TrimPrefix(l.Addr().String(), "127.0.0.1:")
}

func TestATCPCheckLooksBehindTheEnginesProxy(t *testing.T) {
	closes, waits := func(net.Conn) {}, func(c net.Conn) { io.Copy(io.Discard, c) }
	loopback := netip.MustParseAddr("127.0.0.1")
	for name, c := range map[string]struct {
		published, inside string
		want              registry.Status
	}{
		"nothing listens":           {listen(t, closes), "1", registry.StatusCritical},
		"the server closes at once": {listen(t, closes), listen(t, closes), registry.StatusPassing},
		"the engine is rootless":    {listen(t, waits), "1", registry.StatusPassing},
	} {
		var s Source
		s.health.Store(&health{proxied: proxiedPorts(&container.NetworkSettings{
			Ports:    network.PortMap{network.MustParsePort(c.inside + "/tcp"): {{HostIP: loopback, HostPort: c.published}}},
			Networks: map[string]*network.EndpointSettings{"bridge": {IPAddress: loopback}},
		})})
		if got := s.probeBehindProxy(t.Context(),
			registry.Check{Target: "127.0.0.1:" + c.published}); got.Status != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
