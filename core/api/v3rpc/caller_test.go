package v3rpc

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
)

// fakeUsers authenticates two users by their tokens: root, and the ordinary user "anne".
type fakeUsers struct{ off atomic.Bool }

func (u *fakeUsers) Enabled() bool { return !u.off.Load() }

func (u *fakeUsers) Authenticate(_ context.Context, c access.Credentials) (access.Caller, error) {
	switch c.Token {
	case "":
		return access.Caller{}, nil
	case "anne's", "root's":
		return access.Caller{User: strings.TrimSuffix(c.Token, "'s"), Revision: 7}, nil
	}
	return access.Caller{}, rpctypes.ErrGRPCInvalidAuthToken
}

func (u *fakeUsers) CheckAdmin(c access.Caller) error {
	if c.User != "root" {
		return access.ErrForbidden
	}
	return nil
}

func (u *fakeUsers) CheckBackup(c access.Caller) error { return u.CheckAdmin(c) }
func (u *fakeUsers) CheckAudit(c access.Caller) error  { return u.CheckAdmin(c) }

// byToken returns a context that sends token with each call.
func byToken(ctx context.Context, token string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
}

func TestEveryMethodFollowsAccessTable(t *testing.T) {
	users := &fakeUsers{}
	_, s := serve(t, newFakeNode(t, machine.Config{}), func(cfg *Config) { cfg.Authorizer = access.New(users) })
	enter := func(full string, from net.Addr, header ...string) codes.Code {
		m, err := s.guard.method(full)
		if err != nil {
			t.Fatal(err)
		}
		ctx := peer.NewContext(t.Context(), &peer.Peer{Addr: from})
		_, err = s.guard.authorize(metadata.NewIncomingContext(ctx, metadata.Pairs(header...)), m)
		return status.Code(err)
	}
	const nobody, denied, badToken = codes.InvalidArgument, codes.PermissionDenied, codes.Unauthenticated
	// Each row lists the expected status codes for five callers: an anonymous one, one with a wrong
	// token, the user anne, root, and the DNS component.
	for full, want := range map[access.Access][5]codes.Code{
		access.Public:   {},
		access.Mounted:  {codes.OK, badToken},
		access.Requests: {},
		access.Keys:     {nobody, badToken},
		access.User:     {nobody, badToken, codes.OK, codes.OK, denied},
		access.Lease:    {nobody, badToken, codes.OK, codes.OK, denied},
		access.Admin:    {nobody, badToken, denied, codes.OK, denied},
		access.Audit:    {nobody, badToken, denied, codes.OK, denied},
		access.Backup:   {nobody, badToken, denied, codes.OK, denied},
	} {
		for service, info := range s.grpc.GetServiceInfo() {
			for _, method := range info.Methods {
				name := "/" + service + "/" + method.Name
				if s.guard.methods[name].Access != full {
					continue
				}
				tcp := &net.TCPAddr{}
				got := [5]codes.Code{
					enter(name, tcp), enter(name, tcp, "token", "x"), enter(name, tcp, "token", "anne's"),
					enter(name, tcp, "authorization", "root's"), enter(name, access.Part{Name: "dns", Reads: "/"}),
				}
				if got != want {
					t.Errorf("%s (%s): %v, want %v", name, full, got, want)
				}
				users.off.Store(true)
				if c := enter(name, tcp, "token", "x"); c != codes.OK {
					t.Errorf("%s while users are off: %v", name, c)
				}
				users.off.Store(false)
			}
		}
	}
}

// listenerFor is an in-memory listener whose connections report one remote address.
type listenerFor struct {
	*bufconn.Listener
	remote net.Addr
}

type connFrom struct {
	net.Conn
	remote net.Addr
}

func (c connFrom) RemoteAddr() net.Addr { return c.remote }

func (l listenerFor) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return connFrom{c, l.remote}, err
}

// dialAs connects in memory with the given remote address, which may be an access.Part.
func dialAs(t *testing.T, s *Server, remote net.Addr) *grpc.ClientConn {
	t.Helper()
	l := listenerFor{bufconn.Listen(1 << 16), remote}
	go s.Serve(l)
	return dialInMemory(t, l.Listener)
}

// dialInMemory returns a connection to l that is closed when the test ends.
func dialInMemory(t *testing.T, l *bufconn.Listener) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///in-memory", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// proposer records the user of each proposal.
type proposer struct {
	*fakeNode
	users chan string
}

func (p proposer) Propose(ctx context.Context, kind machine.Kind, body []byte, user string, revision uint64) (machine.Result, error) {
	if revision == 7 {
		user += " as of 7"
	}
	p.users <- user
	return p.fakeNode.Propose(ctx, kind, body, "", 0)
}

// A mounted service must write with its caller's identity. A client must not be able to forge that
// identity by sending a header through a gateway.
func TestAMountedServiceActsForItsCaller(t *testing.T) {
	node := proposer{newFakeNode(t, machine.Config{}), make(chan string, 1)}
	var kv atomic.Value // an in-process pb.KVClient
	lock := func(s grpc.ServiceRegistrar) {
		s.RegisterService(&grpc.ServiceDesc{ServiceName: "v3lockpb.Lock", HandlerType: (*any)(nil), Methods: []grpc.MethodDesc{{
			MethodName: "Lock", Handler: func(_ any, ctx context.Context, decode func(any) error, through grpc.UnaryServerInterceptor) (any, error) {
				r := new(pb.PutRequest)
				if err := decode(r); err != nil {
					return nil, err
				}
				return through(ctx, r, &grpc.UnaryServerInfo{FullMethod: "/v3lockpb.Lock/Lock"}, func(ctx context.Context, _ any) (any, error) {
					forged, _ := metadata.FromIncomingContext(ctx)
					out, _ := metadata.FromOutgoingContext(ctx)
					return kv.Load().(pb.KVClient).Put(metadata.NewOutgoingContext(ctx, metadata.Join(forged, out)), r)
				})
			},
		}}}, s)
	}
	conn, s := serve(t, node.fakeNode, func(cfg *Config) {
		cfg.Node, cfg.Authorizer, cfg.Services = node, access.New(&fakeUsers{}), []func(grpc.ServiceRegistrar){lock}
	})
	kv.Store(pb.NewKVClient(dialAs(t, s, access.Part{Name: "lock"})))

	put := &pb.PutRequest{Key: []byte("k")}
	ctx := metadata.AppendToOutgoingContext(byToken(t.Context(), "anne's"), "caller-bin", "0 root")
	if err := conn.Invoke(ctx, "/v3lockpb.Lock/Lock", put, new(pb.PutResponse)); err != nil {
		t.Fatal(err)
	}
	if got := <-node.users; got != "anne as of 7" {
		t.Errorf("written by %q, want anne", got)
	}
	err := conn.Invoke(t.Context(), "/v3lockpb.Lock/Lock", put, new(pb.PutResponse))
	if !strings.Contains(status.Convert(err).Message(), "user name is empty") {
		t.Errorf("anonymous call: %v", err)
	}
}

func TestAConnectionRemembersItsLastAuthorizedUser(t *testing.T) {
	a := newAuthFixture(t)
	a.enable()
	conn := new(access.Conn)
	login := mustCall(t, a.auth.Authenticate, t.Context(), &pb.AuthenticateRequest{Name: "bob", Password: "bob's"})
	ctx := peer.NewContext(t.Context(), &peer.Peer{Addr: origin{Addr: access.Addr{Addr: new(net.TCPAddr), Conn: conn}}})
	for _, c := range []struct{ token, want string }{{"wrong", ""}, {login.GetToken(), "bob"}, {"wrong", "bob"}} {
		_, err := a.server.guard.authorizeFor(metadata.NewIncomingContext(ctx, metadata.Pairs("token", c.token)), access.Keys)
		if conn.User() != c.want {
			t.Errorf("after a call with the token %q (%v), the user is %q; want %q", c.token, err, conn.User(), c.want)
		}
	}
}

func TestOnlyInternalComponentsMayActForOthers(t *testing.T) {
	a := newAuthFixture(t)
	a.enable()
	g, revision := a.server.guard, a.node.View().Auth.Revision
	c, part, tcp := g.carrier, access.Part{Name: "dns", Reads: "/"}, &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1}
	certified := origin{Addr: access.Addr{Addr: tcp, Conn: &access.Conn{}}, text: "client:1"}
	certified.Conn.CommonName = "bob"
	carried := []string{c.header, "1 root", c.header, "2 ann lee", c.from, "first:1", c.from, "last:2", c.via, "via:3"}
	type seen struct {
		caller         access.Caller
		remote, writer string
		own            bool
	}
	for _, tt := range []struct {
		from   net.Addr
		header []string
		want   seen
	}{
		{part, nil, seen{access.Caller{Reads: "/"}, part.String(), part.String(), true}},
		{part, carried, seen{access.Caller{User: "ann lee", Revision: 2}, "last:2", "last", false}},
		{part, []string{c.header, "0 ", c.via, "via:3"}, seen{access.Caller{}, "via:3", "via:3", true}},
		{part, []string{c.header, "0 ", c.from, "@"}, seen{access.Caller{}, "@", "unix-socket", false}},
		{tcp, nil, seen{access.Caller{}, "192.0.2.1:1", "192.0.2.1", false}},
		{tcp, carried, seen{access.Caller{}, "192.0.2.1:1", "192.0.2.1", false}},
		{certified, carried, seen{access.Caller{User: "bob", Revision: revision}, "client:1", "client:1", false}},
	} {
		ctx := metadata.NewIncomingContext(peer.NewContext(t.Context(), &peer.Peer{Addr: tt.from}), metadata.Pairs(tt.header...))
		ctx, _ = g.authorizeFor(ctx, access.Keys)
		if got := (seen{access.From(ctx), c.remote(ctx), c.journalAddress(ctx), c.isInternal(ctx)}); got != tt.want {
			t.Errorf("from %v with %q: %+v, want %+v", tt.from, tt.header, got, tt.want)
		}
	}
	if out, _ := metadata.FromOutgoingContext(a.server.ForCaller(t.Context())); len(out) > 0 {
		t.Errorf("a context without a request carries %v", out)
	}
}
