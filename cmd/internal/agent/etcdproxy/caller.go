package etcdproxy

import (
	"cmp"
	"context"
	"errors"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/identity/historyid"
	relaymark "github.com/musterhq/muster/internal/protocol/relayed"
)

// noToken is the token that the proxy sends for a caller that has none.
const noToken = relaymark.NoToken

// throttledToken replaces the token of an HTTP request whose login was throttled. A member rejects
// it, and translateError then reports the real cause.
const throttledToken = "throttled"

// tokenFromLogin returns the token to use for an HTTP request, given the result of its login. If
// the login failed, it returns throttledToken or noToken.
func tokenFromLogin(login *pb.AuthenticateResponse, err error) string {
	if status.Code(err) == codes.ResourceExhausted {
		return throttledToken
	}
	return cmp.Or(login.GetToken(), noToken)
}

// forwardedMetadata lists the metadata keys that are forwarded to the cluster in addition to the
// token.
var forwardedMetadata = [...]string{rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataClientAPIVersionKey, "traceparent", "tracestate", "baggage"}

var (
	errNoQuorum   = status.Error(codes.Unavailable, "muster: the agent cannot reach a member that has a leader")
	errNoResponse = status.Error(codes.Unavailable, "muster: the cluster does not answer the agent")
	errLogInAgain = status.Error(codes.Unavailable, "muster: the token of this stream is no longer valid: log in and open the stream again")
)

// caller is the client that made a call. The zero value is anonymous.
type caller struct {
	token string
	local bool // token stands for the host's local roles, or for a Unix user
	// admission is set for a caller that lacks only a local role. It says how to grant one.
	admission  string
	mark       string // for a call that waits, the value of relaymark.Key
	viaGateway bool   // the call was a JSON request
	// The certificate's common name; unverified and used only in an error message.
	certificate string
	needsLeader bool
	withoutAuth error    // see remote.go
	refusal     error    // of a Unix user without a grant
	metadata    []string // alternating keys and values
	// history is the value of the metadata key historyid.Key. It is empty if the client does not
	// send history IDs.
	history         string
	expectedHistory historyid.ID
	call            *call // nil for the proxy's own calls
}

func (p *Proxy) callerOf(ctx context.Context) (c caller) {
	first := func(name string) string { return firstValue(ctx, name) }
	if c.token = first(rpctypes.TokenFieldNameGRPC); c.token == "" {
		c.token = strings.TrimPrefix(first(rpctypes.TokenFieldNameSwagger), "Bearer ")
	}
	for _, name := range forwardedMetadata {
		if v := first(name); v != "" {
			c.metadata = append(c.metadata, name, v)
			c.needsLeader = c.needsLeader || name == rpctypes.MetadataRequireLeaderKey && v == rpctypes.MetadataHasLeader
		}
	}
	c.history = first(historyid.Key)
	if client, ok := peer.FromContext(ctx); ok {
		from, direct := client.Addr.(clientAddr)
		c.certificate, c.withoutAuth = from.commonName, from.withoutAuth
		if c.withoutAuth == nil && relaymark.NeedsLogin(ctx) {
			c.withoutAuth = access.ErrProxyAuthDisabled
		}
		header := func(name string) string { return first(strings.ToLower(name)) }
		qualifies := c.token == "" && from.local && p.cfg.Callers.Qualifies(header)
		if from.user != nil {
			var token string
			token, c.refusal = p.cfg.Callers.UnixToken(from.user) //nolint:contextcheck // calls share a lookup
			if qualifies {
				c.token = token
			}
		} else if qualifies {
			if c.token = p.cfg.Callers.LocalToken(); c.token == "" {
				c.admission = p.cfg.Callers.Admission()
			}
		}
		if method, _ := grpc.Method(ctx); access.Waits(method) {
			c.mark = relaymark.Describe(client.Addr.String(), first("user-agent"))
		}
		c.viaGateway = !direct
		if c.viaGateway && first(unadmittedKey) != "" {
			c.admission = p.cfg.Callers.Admission()
		}
	}
	c.local = p.cfg.Callers.IsLocal(c.token)
	return c
}

// isAnonymous reports whether the client itself presented no token.
func (c caller) isAnonymous() bool { return c.token == "" || c.local }

// pacedAs returns the name under which c's refused watches are paced. It includes the connection,
// because a member that refuses one client may still serve the other clients of the account.
func (c caller) pacedAs(account string) string { return c.mark + " " + account }

// outgoing returns a context for calling the cluster with the caller's credentials.
func (c caller) outgoing(ctx context.Context) context.Context {
	md := metadata.Pairs(c.metadata...)
	md.Set(rpctypes.TokenFieldNameGRPC, cmp.Or(c.token, noToken))
	md.Set(relaymark.Key, cmp.Or(c.mark, "1"))
	if c.withoutAuth != nil {
		md.Set(relaymark.NeedsLoginKey, "1")
	}
	if c.expectedHistory.Known() {
		md.Set(historyid.Key, c.expectedHistory.String())
	}
	return metadata.NewOutgoingContext(ctx, md)
}

// outgoingShared is like outgoing, but for a stream that other callers may join. The context asks
// the member to end the stream when the member has no leader. Callers therefore do not stay
// connected to a partitioned member.
func (c caller) outgoingShared(ctx context.Context) context.Context {
	c.metadata = []string{rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader}
	return c.outgoing(ctx)
}

// translateError replaces errors that were caused by metadata that the proxy added to the call,
// such as a placeholder token. The client did not cause these errors, so they would mislead it.
func (c caller) translateError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, rpctypes.ErrGRPCNoLeader) && !c.needsLeader:
		return errNoQuorum // etcd's clients would cancel a watch for good if they got "no leader"
	case c.token == throttledToken && errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken):
		return rpctypes.ErrGRPCRequestTooManyRequests
	case !c.isAnonymous() || !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken):
		return err
	case c.certificate != "":
		return status.Errorf(codes.Unauthenticated,
			"muster: client certificate %q cannot authenticate a user through a proxy: log in with a password, or connect to a member", c.certificate)
	case c.viaGateway && c.admission != "": // clients of the JSON API show only the message
		return status.Errorf(codes.InvalidArgument, "%v: %s", rpctypes.ErrUserEmpty, c.admission)
	}
	return relaymark.Unadmitted(c.admission)
}
