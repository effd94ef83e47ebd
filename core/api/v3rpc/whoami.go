package v3rpc

import (
	"context"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/access"
)

// Agents make two queries that etcd's API lacks. Each is sent as gRPC metadata on a UserGet call,
// and is answered in the trailer under the same key, regardless of the call's result. Members of
// earlier releases do not answer.
const (
	// WhoAmIKey, with any value, asks for the name of the calling user.
	WhoAmIKey = "muster-whoami-bin"
	// MayReadKey, with the start and the end of a range as its two values, asks whether the user
	// that the request names may read that range. The answer is "true" or "false". Only a caller
	// who may read and write the whole range gets one.
	MayReadKey = "muster-may-read-bin"
)

// answerAgent answers the queries in the metadata of a UserGet call for the named user.
func (a *authServer) answerAgent(ctx context.Context, named string) {
	caller := access.From(ctx).User
	if len(metadata.ValueFromIncomingContext(ctx, WhoAmIKey)) > 0 {
		// fails only without a gRPC stream
		_ = grpc.SetTrailer(ctx, metadata.Pairs(WhoAmIKey, caller))
	}
	span := metadata.ValueFromIncomingContext(ctx, MayReadKey)
	if len(span) != 2 {
		return
	}
	s, err := a.read(ctx, anyCaller)
	if err != nil {
		return // UserGet reports the error
	}
	key, end := []byte(span[0]), []byte(span[1])
	own, err := s.Access(caller, s.Revision)
	if err != nil || own.Read(key, end) != nil || own.Write(key, end) != nil {
		return
	}
	other, err := s.Access(named, s.Revision)
	_ = grpc.SetTrailer(ctx, metadata.Pairs(MayReadKey, strconv.FormatBool(err == nil && other.Read(key, end) == nil)))
}
