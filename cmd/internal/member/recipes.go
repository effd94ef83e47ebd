package member

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/recipes/httpapi"
	"github.com/musterhq/muster/recipes/rpc"
	electiongw "github.com/musterhq/muster/recipes/rpc/v3electionpb/gw"
	lockgw "github.com/musterhq/muster/recipes/rpc/v3lockpb/gw"
	"github.com/musterhq/muster/sdk"
)

// mountRecipes serves etcd's lock and election services, and the HTTP API of the recipes. Each of
// these handles a request by calling the member's own services on behalf of the client that sent
// it.
func mountRecipes(cfg *server.Config) {
	ready := make(chan struct{})
	var ( // set before the ready channel is closed
		client *sdk.Client
		member server.InProcess
	)
	await := func(ctx context.Context) (*sdk.Client, error) {
		select {
		case <-ready:
			return client, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	waiters := newWaiters(func(ctx context.Context) (context.Context, error) {
		if _, err := await(ctx); err != nil {
			return nil, err
		}
		return member.Lasting(ctx), nil
	})
	var api atomic.Pointer[httpapi.API]
	// End the waiting Lock and Campaign calls before the member closes, because they can delete
	// their keys only while the member still accepts writes.
	cfg.BeforeClose = append(cfg.BeforeClose, func() {
		var stopping sync.WaitGroup
		if api := api.Load(); api != nil {
			stopping.Go(api.Close)
		}
		waiters.stop()
		stopping.Wait()
	})
	cfg.Services = append(cfg.Services, func(r grpc.ServiceRegistrar) {
		rpc.Register(waiters.registrar(r), await)
		dispatch.Register(r, dispatch.Config{
			Client: await, Caller: func(ctx context.Context) any { return access.From(ctx) },
		})
	})
	cfg.Gateway = append(cfg.Gateway, lockgw.RegisterLockHandler, electiongw.RegisterElectionHandler)
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) (err error) {
		if client, err = openLocalClient(ctx, local, access.Part{Name: "recipes", Reads: keyspace.WaiterMarks}); err != nil {
			return err
		}
		member = local
		close(ready)
		sweeping, stop := context.WithCancel(ctx)
		var sweeper sync.WaitGroup
		defer sweeper.Wait()
		defer stop()
		userOf := func(ctx context.Context) string { return access.From(ctx).User }
		actAs := func(ctx context.Context, user string) context.Context {
			return local.Lasting(access.With(ctx, access.Caller{User: user}))
		}
		sweeper.Go(func() { rpc.Sweep(sweeping, client, userOf, actAs) })
		waitingTime := func(ctx context.Context, queue string) (float64, error) {
			return inspect.WaitingTime(ctx, local.Insight(), queue)
		}
		api.Store(httpapi.New(ctx, httpapi.Config{Client: client, Lasting: local.Lasting, WaitingTime: waitingTime}))
		if err := serveRecipes(ctx, local, api.Load()); err != nil {
			return errors.Join(err, client.Close())
		}
		return client.Close()
	})
}

// serveRecipes serves the recipes over HTTP until ctx ends.
func serveRecipes(ctx context.Context, local server.InProcess, api *httpapi.API) error {
	defer api.Close()
	if err := api.Mount(local.Handle); err != nil {
		return err
	}
	local.Serving()
	<-ctx.Done()
	return nil
}

// openLocalClient opens an in-process SDK client of this member.
func openLocalClient(ctx context.Context, local server.InProcess, part access.Part,
	options ...grpc.DialOption,
) (*sdk.Client, error) {
	return sdk.Open(ctx, sdk.Config{
		Endpoints: []string{"http://in-process:0"}, Dial: local.Dial(part), Logger: slog.New(slog.DiscardHandler),
		Internal: clientinfo.Options{InProcess: true, Dial: append(grpcbudget.ReplyMeter{}.DialOptions(), options...)},
	})
}
