package etcdproxy

import (
	"context"
	"errors"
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
// member learns first that authentication has been disabled.

// admit returns an error unless a client that needs a login may be served.
func (p *Proxy) admit(ctx context.Context) error {
	switch enabled, err := p.cfg.Callers.AuthEnabled(ctx); {
	case err != nil:
		return errNoResponse
	case !enabled:
		return status.Error(codes.FailedPrecondition, "muster: "+access.ErrProxyAuthDisabled.Error())
	}
	return nil
}

// admitCall is like admit for a gRPC call.
func (p *Proxy) admitCall(ctx context.Context, method string) error {
	// A login must reach a member, whose answer lets a client with a password go on to the real cause.
	if method == pb.Auth_Authenticate_FullMethodName || method == pb.Auth_AuthStatus_FullMethodName {
		return nil
	}
	err := p.admit(ctx)
	if err == nil && method == pb.Auth_AuthDisable_FullMethodName {
		return status.Error(codes.FailedPrecondition, "muster: "+access.ErrLockout.Error())
	}
	return err
}

// memberProbes are the health checks that only members serve. A proxy answers them with 404.
var memberProbes = []string{"/livez", "/readyz"}

// admitHTTP is like admit for a request. If it returns false, it has responded.
func (p *Proxy) admitHTTP(w http.ResponseWriter, q *http.Request) bool {
	if slices.Contains(monitoringPaths, q.URL.Path) || slices.Contains(memberProbes, q.URL.Path) {
		return true
	}
	q.Header.Set(relaymark.NeedsLoginKey, "1")
	q.Header.Set("Grpc-Metadata-"+relaymark.NeedsLoginKey, "1")
	switch err := p.admit(q.Context()); {
	case err == nil:
		return true
	case errors.Is(err, errNoResponse):
		access.Deny(w, q, status.Convert(err).Message(), http.StatusServiceUnavailable)
	default:
		access.Deny(w, q, status.Convert(err).Message(), http.StatusForbidden)
	}
	return false
}
