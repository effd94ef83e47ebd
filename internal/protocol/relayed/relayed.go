// Package relayed marks the gRPC calls that an agent makes for its clients. All of those clients
// share the agent's connection, so a member must not take that connection for one client.
//
// Any client can send the mark. It therefore only ever withholds a conclusion, and grants nothing
// that another connection would not get.
// The mark of local programs is different, and counts only with an enrolled agent's certificate.
package relayed

import (
	"cmp"
	"context"
	"net/url"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// Key is the metadata key of the mark. Its value is "1", or the result of [Describe].
const Key = "muster-relayed"

// Describe returns a mark that names a client by its address and user agent. A member that is short
// of memory uses it to tell the agent's clients apart.
func Describe(address, userAgent string) string {
	const longest = 100
	return url.QueryEscape(address) + "/" + url.QueryEscape(userAgent[:min(len(userAgent), longest)])
}

// Client returns opaque names for the connection and the program behind an incoming relayed call.
func Client(ctx context.Context) (conn, program string) {
	conn, program, _ = strings.Cut(cmp.Or(metadata.ValueFromIncomingContext(ctx, Key)...), "/")
	return conn, program
}

// NoToken is the token that an agent sends for a caller that has none. A member ignores this token
// while authentication is disabled, and rejects it otherwise. If the agent sent no token at all,
// the member would authenticate the caller as the user in the agent's client certificate.
const NoToken = "anonymous"

// Is reports whether an incoming call was relayed.
func Is(ctx context.Context) bool { return len(metadata.ValueFromIncomingContext(ctx, Key)) > 0 }

// NeedsLoginKey is the metadata key or HTTP header that marks the calls of a remote client without a
// certificate. A member refuses them while authentication is disabled. Its value is ignored.
const NeedsLoginKey = "muster-needs-login"

// NeedsLogin reports whether an incoming call has the mark [NeedsLoginKey].
func NeedsLogin(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, NeedsLoginKey)) > 0
}

// DialOption returns an option that marks every unary call on a connection.
func DialOption() grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(
		func(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return invoke(metadata.AppendToOutgoingContext(ctx, Key, "1"), method, request, reply, cc, opts...)
		})
}

// AgeKey is the response metadata key for the age of the agent's copy, in seconds.
const AgeKey = "muster-age"
