package v3rpc

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/protocol/rangedigest"
)

// wantsDigest reports whether the client asks for the digest of a range; see package rangedigest.
func wantsDigest(ctx context.Context, r *rangeRequest) bool {
	return r.countOnly && slices.Contains(metadata.ValueFromIncomingContext(ctx, rangedigest.Key), rangedigest.Version)
}

// sendDigest puts the digest of the keys that o selects into the response header.
func sendDigest(ctx context.Context, view *mvcc.View, o mvcc.RangeOptions) error {
	d := rangedigest.New()
	err := view.RangeEach(o, func(r mvcc.Record) bool {
		d.Add(r.Key(), r.Value(), r.CreateRevision(), r.ModRevision(), r.Version(), r.Lease())
		return ctx.Err() == nil
	})
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return toStatus(err)
	}
	return grpc.SetHeader(ctx, metadata.Pairs(rangedigest.Key, d.String()))
}
