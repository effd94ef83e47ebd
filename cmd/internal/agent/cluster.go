package agent

import (
	"context"
	"crypto/tls"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/sdk"
)

// connect opens two clients: one for the agent's own requests, and one for the requests that it
// makes on behalf of its callers.
func (a *agent) connect(ctx context.Context) error {
	store, err := a.access().Config()
	if err != nil {
		return config.Invalid(err)
	}
	if a.identity != nil {
		store.TLSFrom = a.identity.TLSConfig
	}
	store.Logger, store.Dial = a.log, a.cfg.dial
	if simbug.On(simbug.AgentWanders) {
		store.AnyCluster = true
	}
	store.Internal = clientinfo.Options{Binding: a.newBinding(store), Dial: a.openBudget()}
	if a.identity != nil {
		a.localToken = relayed.NewLocalToken()
		store.Internal.Dial = append(store.Internal.Dial, a.localToken.DialOption())
	}
	own := store
	own.Internal.FindsAgent = a.cfg.findsAgent
	own.Internal.Account = signin.OpenAccount(a.cfg.path(ownTicketFile), a.log)
	if a.client, err = sdk.Open(ctx, own); err != nil {
		return err
	}
	a.onStop(a.client.Close)
	pulse.Of(a.client.Conn()).SetPatient()
	if a.cfg.dataDir != "" || a.identity != nil { // only then does an agent without a registry cache need to poll
		a.spawn(ctx, func(ctx context.Context) error { pulse.Keep(ctx, a.client.Conn()); return nil })
	}
	a.monitorBinding(ctx)
	return a.openCallers(ctx, store)
}

// clientTLS returns the current TLS configuration for connections to members, or nil if none is set.
func (a *agent) clientTLS() (*tls.Config, error) {
	if a.identity != nil {
		return a.identity.TLSConfig()
	}
	return a.access().TLSConfig()
}

// access returns the current endpoints, and the credentials that no identity replaces. It is safe
// for concurrent use.
func (a *agent) access() connect.Access {
	if a.identity != nil {
		return connect.Access{Endpoints: a.identity.Endpoints()}
	}
	return a.cfg.access
}
