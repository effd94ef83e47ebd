package etcdproxy

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	relaymark "github.com/musterhq/muster/internal/protocol/relayed"
)

// A remote client without a verified certificate needs a login; see core/access. The members see
// only the proxy, so the proxy applies the rule. It also marks such a client's calls, because a
// member learns first that authentication has been disabled. The same holds for the clients of the
// agent's socket, and for those of Port.LocalRefusal.

// refusalWithoutAuth returns the error for a client while authentication is disabled, or nil. raw is
// its connection below TLS.
func (port Port) refusalWithoutAuth(raw net.Conn, from clientAddr) error {
	certified := from.tls != nil && len(from.tls.ConnectionState().VerifiedChains) > 0
	switch {
	case from.user != nil:
		return ErrSocketClosed
	case certified || port.AllowInsecure || from.called.Network() == "unix":
		return nil
	case access.IsRemote(raw):
		return access.ErrProxyAuthDisabled
	}
	return port.LocalRefusal
}

// admit returns an error unless a client that needs a login may be served. That is the given refusal
// while authentication is disabled.
func (p *Proxy) admit(ctx context.Context, refusal error) error {
	switch enabled, err := p.cfg.Callers.AuthEnabled(ctx); {
	case err != nil:
		return errNoResponse
	case !enabled:
		return status.Error(codes.FailedPrecondition, "muster: "+refusal.Error())
	}
	return nil
}

// admitCall is like admit for a gRPC call.
func (p *Proxy) admitCall(ctx context.Context, method string, refusal error) error {
	// A login must reach a member, whose answer lets a client with a password go on to the real cause.
	if method == pb.Auth_Authenticate_FullMethodName || method == pb.Auth_AuthStatus_FullMethodName {
		return nil
	}
	err := p.admit(ctx, refusal)
	if err == nil && method == pb.Auth_AuthDisable_FullMethodName {
		return status.Error(codes.FailedPrecondition, "muster: "+access.ErrLockout.Error())
	}
	return err
}

// memberProbes are the health checks that only members serve. A proxy answers them with 404.
var memberProbes = []string{"/livez", "/readyz"}

// admitHTTP is like admit for a request. If it returns false, it has responded.
func (p *Proxy) admitHTTP(w http.ResponseWriter, q *http.Request, from clientAddr) bool {
	isProbe := slices.Contains(monitoringPaths, q.URL.Path) || slices.Contains(memberProbes, q.URL.Path)
	if from.withoutAuth == nil || (isProbe && from.user == nil) {
		return true
	}
	q.Header.Set(relaymark.NeedsLoginKey, "1")
	q.Header.Set("Grpc-Metadata-"+relaymark.NeedsLoginKey, "1")
	switch err := p.admit(q.Context(), from.withoutAuth); {
	case err == nil:
		return true
	case errors.Is(err, errNoResponse):
		access.Deny(w, q, status.Convert(err).Message(), http.StatusServiceUnavailable)
	default:
		access.Deny(w, q, status.Convert(err).Message(), http.StatusForbidden)
	}
	return false
}
