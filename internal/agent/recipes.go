package agent

import (
	"context"

	"github.com/musterhq/muster/recipes/httpapi"
)

// recipesPart serves locks, queues and the other recipes on --http-listen, with the handler that
// members use.
type recipesPart struct{}

func (*recipesPart) declare(*schema) {}

func (*recipesPart) start(ctx context.Context, a *agent) error {
	if a.router == nil {
		return nil
	}
	api := httpapi.New(ctx, httpapi.Config{Client: a.callers.client})
	// This shutdown step is added after the HTTP server's step. Steps run in reverse order, so the
	// API stops before the connections close.
	a.serving = append(a.serving, func() { a.onStop(func() error { api.Close(); return nil }) })
	return api.Mount(a.router.Mount)
}
