package v3rpc

import (
	"context"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/access"
)

// Agents make two queries that etcd's API lacks. Each is sent as gRPC metadata on a UserGet call,
// and is answered in the trailer under the same key, regardless of the call's result. etcd does not
// answer.
const (
	// WhoAmIKey, with any value, asks for the name of the calling user.
	WhoAmIKey = "muster-whoami-bin"
	// MayReadKey asks whether the user named in the request may read a key range. Its two values
	// are the start and the end of the range. The answer is "true" or "false". The member answers
	// only if the caller may read the whole range, and may write it too or is an enrolled agent.
	MayReadKey = "muster-may-read-bin"
)

// answerAgent answers the queries in the metadata of a UserGet call for the named user.
func (a *authServer) answerAgent(ctx context.Context, named string) {
	caller := access.From(ctx).User
	if len(metadata.ValueFromIncomingContext(ctx, WhoAmIKey)) > 0 {
		// SetTrailer fails only if ctx does not belong to a gRPC call.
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
	if err != nil || own.Read(key, end) != nil || own.Write(key, end) != nil && !own.IsAgent() {
		return
	}
	other, err := s.Access(named, s.Revision)
	_ = grpc.SetTrailer(ctx, metadata.Pairs(MayReadKey, strconv.FormatBool(err == nil && other.Read(key, end) == nil)))
}
