package authcache

import (
	"cmp"
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/sdk"
)

var errNoRegistrant = errors.New("the permissions of the user who registered this check cannot be confirmed: register the service again")

// lookUpUser queries the cluster for the user that owns a caller's token. It returns "" on failure.
func (c *Callers) lookUpUser(ctx context.Context, cl *Caller) string {
	ctx = metadata.AppendToOutgoingContext(context.WithValue(ctx, callerKey{}, cl), v3rpc.WhoAmIKey, "1")
	var trailer metadata.MD
	// Ignore the response and the error. The user's name arrives in the trailer.
	_, _ = pb.NewAuthClient(c.Client.Conn()).UserGet(ctx, &pb.AuthUserGetRequest{}, grpc.Trailer(&trailer))
	return cmp.Or(trailer.Get(v3rpc.WhoAmIKey)...)
}

// registrant returns the user to record as the owner of a new registration, which is the caller in
// ctx. It returns "" if authentication is disabled. Call it only after a permission check has
// succeeded.
func (c *Callers) registrant(ctx context.Context) string {
	user := c.VerifiedUser(ctx)
	if user == "" || !c.Status().UsersOn {
		return ""
	}
	c.registrants.Add(user, user, CallerOf(ctx))
	return user
}

// checkRegistrant asks the cluster whether a user may read a prefix. It normally asks with the
// agent's own credentials. It falls back to that user's credentials if the server is etcd, or if
// the agent's own user may not write the prefix, as an enrolled agent never may.
func (c *Callers) checkRegistrant(ctx context.Context, user string, q Question) error {
	var trailer metadata.MD
	queryCtx := metadata.AppendToOutgoingContext(ctx, v3rpc.MayReadKey, q.Key, v3rpc.MayReadKey, sdk.PrefixEnd(q.Key))
	_, err := pb.NewAuthClient(c.own.Conn()).UserGet(queryCtx, &pb.AuthUserGetRequest{Name: user}, grpc.Trailer(&trailer))
	switch answer := cmp.Or(trailer.Get(v3rpc.MayReadKey)...); {
	case answer == "true":
		return nil
	case answer == "false":
		return sdk.ErrPermissionDenied
	case sdk.IsTransient(err):
		return err
	}
	cl, ok := c.registrants.Get(user)
	if !ok && user == c.fallback.Name {
		cl, ok = c.fallback, true
	}
	if !ok {
		return errNoRegistrant
	}
	if err = cl.Ask(ctx, q); errors.Is(err, sdk.ErrUnauthenticated) {
		c.registrants.Remove(user)
		return errNoRegistrant
	}
	return err
}
