package v3rpc

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func (a *authFixture) enrollment(c auth.Change) {
	if _, err := a.node.Propose(a.Context(), machine.Enrollment, c.Encode(), auth.Root, 0); err != nil {
		a.Error(err)
	}
}

// addLink returns the change that gives link:l the named key, and alice's role.
func addLink(key string) auth.Change {
	return auth.Change{Add: &enroll.Identity{
		Kind: enroll.Link, Name: "l", Key: enroll.Sum([]byte(key)), Roles: []string{"app"},
	}}
}

// A certifiedListener accepts connections as if they had presented one client's certificate.
type certifiedListener struct {
	net.Listener
	client access.Client
}

func (l certifiedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return access.NewTurnstile().Conn(c, l.client), nil
}

// asLink returns a fixture whose connection has the certificate of link:l with the named key.
func (a *authFixture) asLink(key string) *authFixture { return a.asIdentity("link:l", key) }

func (a *authFixture) asIdentity(user, key string) *authFixture {
	lis := bufconn.Listen(1 << 20)
	go func() {
		client := access.Client{Secure: true, CommonName: user, Key: enroll.Sum([]byte(key))}
		_ = a.server.Serve(certifiedListener{lis, client})
	}()
	conn, err := grpc.NewClient("passthrough:///in-memory", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return lis.DialContext(ctx) }))
	if err != nil {
		a.Fatal(err)
	}
	a.Cleanup(func() { conn.Close() })
	return &authFixture{a.T, conn, pb.NewAuthClient(conn), pb.NewKVClient(conn), a.node, a.server}
}

func TestAnIdentitysCallsAndStreamsEndWithItsKey(t *testing.T) {
	for name, end := range map[string]auth.Change{"revoked": {Revoke: "link:l"}, "replaced": addLink("2")} {
		inBubble(t, name, func(a *authFixture) {
			a.enable()
			a.enrollment(addLink("1"))
			link, ctx, revision := a.asLink("1"), a.Context(), a.node.View().Auth.Revision
			event, renew, long := link.watch(ctx), link.keepAlive(ctx), a.server.LongLivedContext(a.request("link:l"))
			a.enrollment(auth.Change{Add: &enroll.Identity{Kind: enroll.Agent, Name: "other", Key: enroll.Sum(nil)}})
			a.expect("event", event(), nil)
			a.expect("renewal", renew(2), nil)
			got := mustCall(a.T, link.auth.UserGet, ctx, &pb.AuthUserGetRequest{Name: "link:l"})
			if !slices.Equal(got.Roles, []string{"app"}) {
				a.Errorf("the link has the roles %q", got.Roles)
			}

			a.enrollment(end)
			a.expect("event after the change", event(), errReauthenticate)
			a.expect("renewal after the change", renew(2), errReauthenticate)
			if _, err := link.kv.Put(ctx, &pb.PutRequest{Key: []byte("a/1")}); status.Code(err) != codes.Unauthenticated || !strings.Contains(err.Error(), "link:l was revoked") {
				a.Errorf("put after the change: %v", err)
			}
			if !access.From(long).IsAnonymous() || a.node.View().Auth.Revision != revision {
				a.Errorf("a long-lived request still runs as %+v, or the auth revision rose", access.From(long))
			}
		})
	}
}

func TestALaggingMemberServesTheFirstCallOfANewIdentity(t *testing.T) {
	for name, call := range map[string]func(*authFixture) error{
		"watch":   func(link *authFixture) error { return link.watch(link.Context())() },
		"renewal": func(link *authFixture) error { return link.keepAlive(link.Context())(2) },
		"local read": func(link *authFixture) error {
			_, err := link.kv.Range(link.Context(), &pb.RangeRequest{Key: []byte("a/1"), Serializable: true})
			return err
		},
	} {
		inBubble(t, name, func(a *authFixture) {
			a.enable()
			a.node.late.Store(new(func() { a.enrollment(addLink("1")) }))
			a.expect(name, call(a.asLink("1")), nil)
		})
	}
}

func TestUserManagementRefusesAnIdentitysName(t *testing.T) {
	a := newAuthFixture(t)
	a.enrollment(addLink("1"))
	_, err := a.auth.UserDelete(t.Context(), &pb.AuthUserDeleteRequest{Name: "link:l"})
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "'muster ctl identity revoke link:l'") {
		t.Error(err)
	}
}

func TestAuthStatusReportsTheGenerationOfTheCAs(t *testing.T) {
	a, ca := newAuthFixture(t), []byte("ca")
	check := func(want ...string) {
		t.Helper()
		var trailer metadata.MD
		_, err := a.auth.AuthStatus(t.Context(), &pb.AuthStatusRequest{}, grpc.Trailer(&trailer))
		if got := trailer.Get(enroll.GenerationKey); err != nil || !slices.Equal(got, want) {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
	check()
	a.enrollment(auth.Change{SetTrust: &auth.TrustChange{Trust: enroll.Trust{
		Generation: 12, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: 1,
	}}})
	check("12")
}
