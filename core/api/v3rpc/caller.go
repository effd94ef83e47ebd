package v3rpc

import (
	"context"
	"crypto/rand"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/simbug"
)

// enter finds out who makes a call, for the door to decide. While users are off it looks at nothing.
func (g *guard) enter(ctx context.Context, m *method) (context.Context, error) {
	ctx, err := g.enterFor(ctx, m.Access)
	if err != nil && m.Access == access.Admin && g.logged.spend(time.Now()) {
		g.log.Warn("a call for administrators was refused", "call", m.full, "by", access.From(ctx).User, "from", g.carrier.remote(ctx), "error", err)
	}
	return ctx, err
}

func (g *guard) enterFor(ctx context.Context, a access.Access) (context.Context, error) {
	if !g.door.Asks(a) {
		return ctx, nil
	}
	var remote net.Addr
	if p, ok := peer.FromContext(ctx); ok {
		remote = p.Addr
	}
	creds := access.Credentials{Token: token(ctx)}
	var err error
	switch from := remote.(type) {
	case access.Part:
		caller, named := g.carrier.unpack(ctx)
		if !named {
			caller = access.Caller{Reads: from.Reads}
		}
		ctx, err = g.door.EnterAs(ctx, a, caller)
	case origin:
		creds.CommonName = from.Conn.CommonName
		ctx, err = g.door.Enter(ctx, a, creds)
	default:
		ctx, err = g.door.Enter(ctx, a, creds)
	}
	if err != nil {
		return ctx, toStatus(err)
	}
	if a == access.Mounted {
		ctx = g.carrier.pack(ctx)
	}
	return ctx, nil
}

// standing is whom a stream is served for. He is recognised once, by what the stream came
// with: a token may run out while it lasts. But he must remain who he was: the same user
// with the same password.
type standing struct {
	recognise func() (access.Caller, error)

	mu     sync.Mutex // guards the fields below
	known  bool
	caller access.Caller
	proof  proof
	state  *auth.State // that he was last held against
	err    error
}

type standingKey struct{}

// errRecognise ends a stream whose caller is no longer who he was. It has a code at which
// clients open another one, for which they log in anew.
var errRecognise = status.Error(codes.Unavailable, "muster: users have changed since this stream began: log in and open it again")

// now is the stream's caller by a state of users and roles.
func (s *standing) now(state *auth.State) (access.Caller, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.known {
		caller, err := s.recognise()
		if err != nil {
			return caller, err
		}
		s.known, s.caller, s.proof, s.state = true, caller, proofOf(state, caller), state
	}
	if simbug.On(simbug.StreamUnproven) {
		return access.Caller{User: s.caller.User, Revision: state.Revision}, nil
	}
	if s.state != state {
		s.state, s.caller.Revision, s.err = state, state.Revision, nil
		if !s.proof.holds(state, s.caller) {
			s.err = errRecognise
		}
	}
	return s.caller, s.err
}

// proof is what a user was at one revision.
type proof struct {
	revision uint64
	exists   bool
	password string
}

func proofOf(state *auth.State, c access.Caller) proof {
	u := state.User(c.User)
	return proof{state.Revision, u != nil, string(u.GetPassword())}
}

// holds is false once the user is deleted, added again or has another password.
func (p proof) holds(state *auth.State, c access.Caller) bool {
	u := state.User(c.User)
	return (u != nil) == p.exists && string(u.GetPassword()) == p.password && state.Added(c.User) <= p.revision
}

// permit is what the caller behind ctx may do by a view. While users are off, that is
// everything, and nobody is asked who he is.
func permit(ctx context.Context, v *machine.View) (machine.Permit, error) {
	caller := access.From(ctx)
	if s, ok := ctx.Value(standingKey{}).(*standing); ok && v.Auth.Enabled {
		var err error
		if caller, err = s.now(v.Auth); err != nil {
			return machine.Permit{}, err
		}
	}
	if caller.Reads != "" {
		return v.PermitReads(caller.Reads), nil
	}
	p, err := v.Permit(caller.User, caller.Revision)
	return p, toStatus(err)
}

// token is what the client put beside its call, under either of the names that etcd's clients use.
func token(ctx context.Context) string {
	for _, name := range [...]string{rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger} {
		if v := metadata.ValueFromIncomingContext(ctx, name); len(v) > 0 {
			return v[0]
		}
	}
	return ""
}

// carrier takes a caller and his address through an in-process connection, as headers beside
// each call. Their names are drawn at random at each start: what a client sends
// along, and a gateway passes on, can never be them.
type carrier struct {
	header, from string
	// via is from for the calls that a mounted gRPC service makes. They count as the program's own: the client's call was counted.
	via string
}

func newCarrier() carrier {
	random := strings.ToLower(rand.Text())
	return carrier{header: "caller-" + random + "-bin", from: "from-" + random, via: "via-" + random + "-bin"}
}

// pack has the calls that are made with the context carry its caller, be it nobody. A context
// that isn't a request's stays as it is.
func (c carrier) pack(ctx context.Context) context.Context {
	if from := access.Remote(ctx); from != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, c.from, from)
	}
	if !access.Entered(ctx) {
		return ctx
	}
	who := access.From(ctx)
	return metadata.AppendToOutgoingContext(ctx, c.header, strconv.FormatUint(who.Revision, 10)+" "+who.User)
}

// remote is the address that a call came from. One made in process for a client's request came from that client.
func (c carrier) remote(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ""
	}
	if _, inside := p.Addr.(access.Part); inside {
		for _, name := range [...]string{c.from, c.via} {
			if from := metadata.ValueFromIncomingContext(ctx, name); len(from) > 0 {
				return from[len(from)-1]
			}
		}
	}
	return p.Addr.String()
}

// writer is remote for the journal. It leaves out the port of an HTTP client, which may use another connection for each request.
func (c carrier) writer(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		if o, direct := p.Addr.(origin); direct {
			return named(o.text)
		}
	}
	address := c.remote(ctx)
	if host, _, err := net.SplitHostPort(address); err == nil && !c.ownDoing(ctx) {
		return host
	}
	return named(address)
}

// named replaces the address of a client on a socket file, which has none.
func named(address string) string {
	if address == "@" {
		return "unix-socket"
	}
	return address
}

// ownDoing tells whether a call is the program's own: made in process, and not for a client's request.
func (c carrier) ownDoing(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return false
	}
	_, inside := p.Addr.(access.Part)
	return inside && len(metadata.ValueFromIncomingContext(ctx, c.from)) == 0
}

func (c carrier) unpack(ctx context.Context) (who access.Caller, ok bool) {
	v := metadata.ValueFromIncomingContext(ctx, c.header)
	if len(v) == 0 {
		return who, false
	}
	// The last one counts: a call made for one caller may lead to another one for him.
	revision, user, _ := strings.Cut(v[len(v)-1], " ")
	n, err := strconv.ParseUint(revision, 10, 64)
	return access.Caller{User: user, Revision: n}, err == nil
}

// ForCaller returns a context whose calls on an in-process connection are made for
// the caller that ctx carries, rather than for the part that has the connection.
func (s *Server) ForCaller(ctx context.Context) context.Context { return s.guard.carrier.pack(ctx) }
