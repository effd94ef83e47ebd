// Package followtest runs an in-memory member that also serves musterpb.Registry/Follow. Only tests
// import it. It is separate from package membertest because it imports discovery/catalog.
package followtest

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/hub"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// A Member is a member with a catalog and a hub, which are replaced whenever the member starts.
type Member struct {
	*membertest.Member
	hub atomic.Pointer[hub.Hub]
}

// Open starts a member that stops when the test ends. Like membertest.Open, it is meant for a
// synctest bubble.
func Open(t *testing.T) *Member {
	t.Helper()
	m := new(Member)
	m.Member = membertest.OpenMounted(t, func() (func(grpc.ServiceRegistrar), func(context.Context, *v3rpc.Server)) {
		h := hub.New()
		m.hub.Store(h)
		return h.Register, func(ctx context.Context, server *v3rpc.Server) {
			if err := serve(ctx, server, h); err != nil && ctx.Err() == nil {
				t.Error(err)
			}
		}
	})
	return m
}

// Hub returns the member's current hub.
func (m *Member) Hub() *hub.Hub { return m.hub.Load() }

func serve(ctx context.Context, server *v3rpc.Server, h *hub.Hub) error {
	inside := partListener{bufconn.Listen(1 << 20)}
	go func() { _ = server.Serve(inside) }() // ends with the server
	client, err := sdk.Open(ctx, sdk.Config{
		Endpoints: []string{"http://in-process:0"},
		Dial:      func(ctx context.Context, _ string) (net.Conn, error) { return inside.DialContext(ctx) },
	})
	if err != nil {
		return err
	}
	defer client.Close()
	c, err := catalog.Open(ctx, catalog.Config{Client: client, OnChange: h.Changed})
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	c.FollowLinks()
	if _, err := c.WaitSynced(ctx); err != nil {
		return err
	}
	h.Run(ctx, c, hub.Local(server.Streams()))
	return nil
}

// A partListener gives its connections the identity of a part of the member.
type partListener struct{ *bufconn.Listener }

func (l partListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return partConn{conn}, err
}

type partConn struct{ net.Conn }

func (partConn) RemoteAddr() net.Addr {
	return access.Part{Name: "registry", Reads: linkstate.Reserved}
}
