package v3rpc

import (
	"context"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/identity/historyid"
)

// callHeader holds the request metadata that the guard checks for every call. admission.tap
// extracts the values early, while it has direct access to the header map. Looking them up later
// through gRPC would be slower, because gRPC scans the whole header when a key is absent.
type callHeader struct {
	history, apiVersion, requireLeader []string
}

type headerKey struct{}

type headerContext struct {
	context.Context
	header callHeader
}

func (c *headerContext) Value(key any) any {
	if key == (headerKey{}) {
		return &c.header
	}
	return c.Context.Value(key)
}

// withHeader stores the relevant values of the metadata md in a context. headerOf retrieves them.
func withHeader(ctx context.Context, md metadata.MD) context.Context {
	h := callHeader{md[historyid.Key], md[rpctypes.MetadataClientAPIVersionKey], md[rpctypes.MetadataRequireLeaderKey]}
	if h.history == nil && h.apiVersion == nil && h.requireLeader == nil {
		return ctx
	}
	return &headerContext{ctx, h}
}

func headerOf(ctx context.Context) callHeader {
	if h, ok := ctx.Value(headerKey{}).(*callHeader); ok {
		return *h
	}
	return callHeader{}
}
