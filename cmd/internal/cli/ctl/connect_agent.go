package ctl

import (
	"context"
	"errors"

	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/sdk"
)

// findAgent sets g.route if nothing says how to connect, and returns the endpoints to use. It
// chooses before the first request, because some commands use HTTP or call each endpoint.
func (g *globals) findAgent(ctx context.Context, endpoints []string) ([]string, error) {
	hasEndpoints := g.flags.Changed("endpoints") || g.discoveryDomain != "" || g.profileEndpoints || g.ownEndpoints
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

// grantAdvice returns the refusal of the host's agent, or "" if there was none. It is the remedy if
// the server at the default endpoint asks for credentials.
func (g *globals) grantAdvice() string {
	if g.route == nil || g.route.Refusal == nil {
		return ""
	}
	return g.route.Refusal.Error()
}

// grantAdviceAtPort is like grantAdvice after a denial, which a grant lifts only if the agent's own
// port has made it.
func (g *globals) grantAdviceAtPort(ctx context.Context) string {
	if g.grantAdvice() == "" || localnode.FindAfterDenial(ctx).Refusal == nil {
		return ""
	}
	return g.grantAdvice()
}

// cameFromSocket reports whether err is the answer of the socket on which the user has a grant, and
// not that of a mirror's destination.
func (g *globals) cameFromSocket(err error) bool {
	if g.route == nil || !g.route.Granted {
		return false
	}
	e, ok := errors.AsType[*sdk.Error](err)
	return !ok || e.Endpoint == "" || e.Endpoint == g.route.Endpoint
}

func agentRefusal(r *localnode.Refusal) error {
	hint := "this host's agent has refused the command; an administrator runs the grant, with a profile"
	if needsSudo() {
		hint += "; " + adviceSudo
	}
	return &failure{code: exitError, text: r.Error(), cause: r, hint: hint}
}

// adviceUnixRole is for the denials that carry no remedy, such as that of a watch.
const adviceUnixRole = "the command used this host's agent, and the grant of its Unix user lacks this permission; " +
	"add a role with 'muster ctl host-group grant GROUP --local-role ROLE --unix-user USER', or use a --profile"
