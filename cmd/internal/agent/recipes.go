package agent

import (
	"context"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/recipes/httpapi"
)

// recipesPart serves locks, queues and the other recipes on --http-listen and the socket, with the
// handler that members use.
type recipesPart struct{}

func (*recipesPart) declare(*schema) {}

func (*recipesPart) start(ctx context.Context, a *agent) error {
	if a.router == nil {
		return nil
	}
	members := a.newInspectProxy()
	waitingTime := func(ctx context.Context, queue string) (float64, error) {
		token, err := a.callers.Token(ctx)
		if err != nil {
			return 0, err
		}
		return members.WaitingTime(ctx, token, queue)
	}
	api := httpapi.New(ctx, httpapi.Config{
		Client: a.callers.Client, Lasting: authcache.Combinable, WaitingTime: waitingTime,
	})
	// Register the shutdown step only after all parts have started, so that it follows the HTTP
	// server's step. Shutdown steps run in reverse order, so the API stops before the connections
	// close.
	a.serving = append(a.serving, func() { a.onStop(func() error { api.Close(); return nil }) })
	return api.Mount(a.router.Mount)
}
