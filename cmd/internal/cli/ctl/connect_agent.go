package ctl

import (
	"context"
	"errors"

	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/sdk"
)

// findAgent sets g.route if nothing says how to connect, and returns the endpoints to use. It chooses
// before the first request, because some commands use HTTP or call each endpoint.
func (g *globals) findAgent(ctx context.Context, endpoints []string) ([]string, error) {
	hasEndpoints := g.flags.Changed("endpoints") || g.discoveryDomain != "" || g.profileEndpoints
	hasCredentials := g.profile != nil || g.access().SetsTLS() || !g.insecureTransport || g.user+g.token != ""
	if g.isEtcdctl || hasEndpoints || hasCredentials {
		return endpoints, nil
	}

	if g.route == nil {
		g.route = new(localnode.Find(ctx))
	}
	if g.route.Refusal != nil && g.route.Endpoint != localnode.Port {
		return nil, agentRefusal(g.route.Refusal)
	}
	g.endpoints = []string{g.route.Endpoint}
	return g.endpoints, nil
}

// withAgentRefusal returns the refusal of the host's agent in place of err, if that is the cause.
func (g *globals) withAgentRefusal(err error) error {
	refusal := localnode.RefusalOf(err)
	if g.route != nil && g.route.Refusal != nil && errors.Is(err, sdk.ErrUnauthenticated) {
		refusal = g.route.Refusal
	}
	if refusal == nil {
		return err
	}
	return agentRefusal(refusal)
}

func agentRefusal(r *localnode.Refusal) error {
	hint := "this host's agent has refused the command; an administrator runs the grant, with a profile"
	if needsSudo() {
		hint += "; " + adviceSudo
	}
	return &failure{code: exitError, text: r.Error(), cause: r, hint: hint}
}
