// Package dialopt passes gRPC dial options to sdk.Open through its context, so that this module's
// programs can instrument a client without an exported setting.
package dialopt

import (
	"context"

	"google.golang.org/grpc"
)

type key struct{}

// With returns a context for sdk.Open. The client adds opts to each of its connections.
func With(ctx context.Context, opts ...grpc.DialOption) context.Context {
	return context.WithValue(ctx, key{}, opts)
}

// From returns the options that With has stored.
func From(ctx context.Context) []grpc.DialOption {
	opts, _ := ctx.Value(key{}).([]grpc.DialOption)
	return opts
}
