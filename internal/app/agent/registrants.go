package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/app/agent/authcache"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

var errNoRegistrant = errors.New("the permissions of the user who registered this check cannot be confirmed: register the service again")

// lookUpUser queries the cluster for the user that owns a caller's token. It returns "" on failure.
func (c *callers) lookUpUser(ctx context.Context, cl *caller) string {
	ctx = metadata.AppendToOutgoingContext(context.WithValue(ctx, callerKey{}, cl), v3rpc.WhoAmIKey, "1")
	var trailer metadata.MD
	// Ignore the response and the error. The user's name arrives in the trailer.
	_, _ = pb.NewAuthClient(c.client.Conn()).UserGet(ctx, &pb.AuthUserGetRequest{}, grpc.Trailer(&trailer))
	return cmp.Or(trailer.Get(v3rpc.WhoAmIKey)...)
}

// registrant returns the user to record as the owner of a new registration, which is the caller in
// ctx. It returns "" if authentication is disabled. Call it only after a permission check has
// succeeded.
func (c *callers) registrant(ctx context.Context) string {
	user := c.verifiedUser(ctx)
	if user == "" || !c.authCache.Status().UsersOn {
		return ""
	}
	c.registrants.Add(user, user, callerOf(ctx))
	return user
}

// mayRegister is like callers.mayWrite, but also refuses a new instance of a service that an enrolled
// host may not register. The caller then gets the error, which the cluster would report only to the
// registrar. An instance that the registrar already has can still be changed or removed.
func (a *agent) mayRegister(ctx context.Context, key string) error {
	if err := a.callers.mayWrite(ctx, key); err != nil || a.identity == nil {
		return err
	}
	host := keyspace.Host{Node: a.identity.Name(), Services: a.identity.Rights().Services}
	err := host.CheckKey([]byte(key))
	if err == nil || slices.ContainsFunc(a.registrar.Services(), func(s registrar.Service) bool {
		return key == s.Instance.Ref().InstanceKey() || key == s.Instance.Ref().HealthKey()
	}) {
		return nil
	}
	return fmt.Errorf("%w: %w", sdk.ErrPermissionDenied, err)
}

// mayFollow returns nil if the user may read the service. It is called when the user has registered
// an alias check, which mirrors the health of that service.
func (a *agent) mayFollow(ctx context.Context, user string, service discovery.Ref) error {
	cl := &authcache.Caller{Name: user, Registrant: true, Ask: func(ctx context.Context, q authcache.Question) error {
		return a.checkRegistrant(ctx, user, q)
	}}
	for _, prefix := range []string{service.InstanceKey(), service.HealthKey()} {
		if err := a.callers.authCache.Check(ctx, cl, authcache.Question{Key: prefix}); err != nil {
			return err
		}
	}
	return nil
}

// checkRegistrant asks the cluster whether a user may read a prefix. It normally asks with the
// agent's own credentials. It falls back to that user's credentials if the member runs an earlier
// release, or if the agent's own user may not write the prefix, as an enrolled agent never may.
func (a *agent) checkRegistrant(ctx context.Context, user string, q authcache.Question) error {
	var trailer metadata.MD
	queryCtx := metadata.AppendToOutgoingContext(ctx, v3rpc.MayReadKey, q.Key, v3rpc.MayReadKey, sdk.PrefixEnd(q.Key))
	_, err := pb.NewAuthClient(a.client.Conn()).UserGet(queryCtx, &pb.AuthUserGetRequest{Name: user}, grpc.Trailer(&trailer))
	switch answer := cmp.Or(trailer.Get(v3rpc.MayReadKey)...); {
	case answer == "true":
		return nil
	case answer == "false":
		return sdk.ErrPermissionDenied
	case sdk.IsTransient(err):
		return err
	}
	cl, ok := a.callers.registrants.Get(user)
	if fallback := a.callers.fallback; !ok && user == fallback.Name {
		cl, ok = fallback, true
	}
	if !ok {
		return errNoRegistrant
	}
	if err = cl.Ask(ctx, q); errors.Is(err, sdk.ErrUnauthenticated) {
		a.callers.registrants.Remove(user)
		return errNoRegistrant
	}
	return err
}
