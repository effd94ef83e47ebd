package agent

import (
	"context"

	"github.com/musterhq/muster/internal/binding"
	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/sdk"
)

// connect opens two clients: one for the agent's own requests, and one for the requests that it
// makes on behalf of its callers.
func (a *agent) connect(ctx context.Context) error {
	store, err := a.cfg.access.Config()
	if err != nil {
		return err
	}
	store.Logger = a.log
	if simbug.On(simbug.AgentWanders) {
		store.AnyCluster = true
	}
	ctx = binding.NewContext(ctx, a.newBinding(store))
	if a.client, err = sdk.Open(ctx, store); err != nil {
		return err
	}
	a.onStop(a.client.Close)
	a.monitorBinding(ctx)
	a.callers, err = openCallers(ctx, a, store)
	return err
}
