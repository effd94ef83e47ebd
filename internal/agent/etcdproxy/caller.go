package etcdproxy

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/fairshare"
	"github.com/musterhq/muster/internal/historyid"
	"github.com/musterhq/muster/internal/signin"
)

// noToken stands in for a missing token. A member ignores it while users are off and refuses it otherwise. Without any token, the member
// would take the caller for the user of the agent's client certificate.
const noToken = "anonymous"

// throttledToken stands in for the token of an HTTP request whose login was throttled. A member
// refuses it, and explain then reports the real cause.
const throttledToken = "throttled"

// tokenAfter returns the token with which an HTTP request continues after its login.
func tokenAfter(login *pb.AuthenticateResponse, err error) string {
	if status.Code(err) == codes.ResourceExhausted {
		return throttledToken
	}
	return cmp.Or(login.GetToken(), noToken)
}

// passedOn is the metadata that reaches the cluster besides the token.
var passedOn = [...]string{rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataClientAPIVersionKey, "traceparent", "tracestate", "baggage"}

var (
	errNoQuorum   = status.Error(codes.Unavailable, "muster: the agent reaches no member that has a leader")
	errSilent     = status.Error(codes.Unavailable, "muster: the cluster does not answer the agent")
	errLogInAgain = status.Error(codes.Unavailable, "muster: the token of this stream is no longer valid: log in and open the stream again")
)

// caller is the client behind one call. The zero value is anonymous.
type caller struct {
	token       string
	certificate string // the common name, unverified: it only appears in a refusal
	needsLeader bool
	metadata    []string // names and values
	history     string   // the value of historyid.Key; empty if the client does not use that protocol
	expects     historyid.ID
	call        *call // nil for the proxy's own calls
}

func callerOf(ctx context.Context) (c caller) {
	first := func(name string) string { return cmp.Or(metadata.ValueFromIncomingContext(ctx, name)...) }
	if c.token = first(rpctypes.TokenFieldNameGRPC); c.token == "" {
		c.token = strings.TrimPrefix(first(rpctypes.TokenFieldNameSwagger), "Bearer ")
	}
	for _, name := range passedOn {
		if v := first(name); v != "" {
			c.metadata = append(c.metadata, name, v)
			c.needsLeader = c.needsLeader || name == rpctypes.MetadataRequireLeaderKey && v == rpctypes.MetadataHasLeader
		}
	}
	c.history = first(historyid.Key)
	if p, ok := peer.FromContext(ctx); ok {
		from, _ := p.Addr.(clientAddr)
		c.certificate = from.commonName
	}
	return c
}

// outgoing returns a context whose calls to the cluster are the caller's.
func (c caller) outgoing(ctx context.Context) context.Context {
	md := metadata.Pairs(c.metadata...)
	md.Set(rpctypes.TokenFieldNameGRPC, cmp.Or(c.token, noToken))
	if c.expects.Known() {
		md.Set(historyid.Key, c.expects.String())
	}
	return metadata.NewOutgoingContext(ctx, md)
}

// shared is outgoing for a stream that other callers may join. It requires a leader, so that it leaves a member that is cut off.
func (c caller) shared(ctx context.Context) context.Context {
	c.metadata = []string{rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader}
	return c.outgoing(ctx)
}

// explain replaces the errors that the proxy's own additions to a call have caused.
func (c caller) explain(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, rpctypes.ErrGRPCNoLeader) && !c.needsLeader:
		return errNoQuorum // etcd's clients give a watch up for good at "no leader"
	case c.token == throttledToken && errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken):
		return rpctypes.ErrGRPCRequestTooManyRequests
	case c.token != "" || !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken):
		return err
	case c.certificate != "":
		return status.Errorf(codes.Unauthenticated,
			"muster: the user of client certificate %q cannot pass a proxy: log in with a password, or connect to a member", c.certificate)
	}
	return rpctypes.ErrGRPCUserEmpty
}

// badToken reports whether a member refused a token. It takes a text because that is all that a refused watch has.
func badToken(text string) bool {
	return text == rpctypes.ErrGRPCInvalidAuthToken.Error() || text == rpctypes.ErrGRPCAuthOldRevision.Error()
}

// identity is equal for callers that may share a stream. It covers the password as well as the name: a client that knew only the old
// password must not outlive a change of it on another client's stream.
type identity string

// login is a token that was issued through this proxy.
type login struct {
	user     string
	identity identity
	// used is when the token last served a call, and confirmed when the cluster was last asked about it, in Unix nanoseconds.
	used, confirmed atomic.Int64
}

// maxLogins bounds the tokens remembered. The user with the most loses one first. A forgotten token
// still works, but shares nothing with other tokens.
const maxLogins = 1 << 14

type logins struct {
	byToken *fairshare.Table[string, *login]
}

func newLogins() *logins {
	return &logins{byToken: fairshare.NewTable[string, *login](maxLogins)}
}

func (l *logins) add(token, user, password string) *login {
	in := &login{user: user, identity: "login " + identity(signin.Digest(user, password))}
	in.used.Store(time.Now().UnixNano())
	l.byToken.Add(user, token, in)
	return in
}

// of returns nil for a token that is unknown here.
func (l *logins) of(c caller) *login {
	in, _ := l.byToken.Get(c.token)
	return in
}

func (l *logins) identify(c caller) identity {
	if in := l.of(c); in != nil {
		return in.identity
	}
	return "token " + identity(c.token)
}
