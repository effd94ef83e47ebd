package ctl

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/musterhq/muster/internal/cli/connect"
	"github.com/musterhq/muster/internal/inspect"
	"github.com/musterhq/muster/sdk"
)

// inspector calls the members' /v1/inspect routes, directly or through an agent.
type inspector struct {
	g    *globals
	cfg  sdk.Config
	tls  *tls.Config
	next int // index of the endpoint that responded last, which is tried first
}

func (v *invocation) inspector(ctx context.Context) (*inspector, error) {
	cfg, err := v.g.config(ctx, v)
	if err != nil {
		return nil, err
	}
	security, err := v.g.tlsConfig()
	return &inspector{g: v.g, cfg: cfg, tls: security}, err
}

// errNoRoute means that the servers that responded do not have a route.
var errNoRoute = errors.New("the server does not have this route")

// get requests a route below /v1/inspect/, and decodes the response into answer. It tries the
// endpoints in turn until one succeeds or returns a permanent error.
func (in *inspector) get(ctx context.Context, route string, query url.Values, answer any) error {
	var problems, outdated []string
	for range in.g.endpoints {
		endpoint := in.g.endpoints[in.next]
		err := in.getFrom(ctx, endpoint, inspect.Path+route+"?"+query.Encode(), answer)
		if refused := (*failure)(nil); err == nil || errors.As(err, &refused) {
			return err
		}
		if problems = append(problems, endpoint+": "+err.Error()); errors.Is(err, errNoRoute) {
			outdated = append(outdated, endpoint)
		}
		in.next = (in.next + 1) % len(in.g.endpoints)
	}
	if len(outdated) > 0 {
		return &failure{
			code: exitConnection, cause: errNoRoute,
			text: fmt.Sprintf("%s%s is not served at %s: the server is etcd, or a member or agent of an earlier Muster release",
				inspect.Path, route, strings.Join(outdated, ", ")),
			hint: "upgrade the members and the agent; if only the agent is old, set --endpoints to a member",
		}
	}
	return &failure{
		code: exitConnection, text: "no member responded: " + strings.Join(problems, "; "),
		hint: "check --endpoints and the TLS flags; this command uses HTTP, so if the member sets --listen-client-http-urls, use one of those URLs",
	}
}

// getFrom queries one endpoint. It returns a *failure for a permanent error, which every other
// member would return too.
func (in *inspector) getFrom(ctx context.Context, endpoint, path string, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, in.g.commandTimeout+inspect.Wait)
	defer cancel()
	base, transport := connect.HTTP(endpoint, in.tls, in.g.dialTimeout)
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, base+path, http.NoBody)
	if err != nil {
		return err
	}
	in.authorize(q)
	r, err := transport.RoundTrip(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode == http.StatusOK {
		return json.NewDecoder(r.Body).Decode(answer)
	}
	refusal := &inspect.ErrorBody{Text: r.Status}
	// If the body is not an ErrorBody, the HTTP status remains as the error text.
	_ = json.NewDecoder(r.Body).Decode(refusal)
	switch {
	case r.StatusCode == http.StatusNotFound && refusal.Kind == "":
		return errNoRoute
	case refusal.Kind == "" || r.StatusCode >= http.StatusInternalServerError:
		return refusal
	case r.StatusCode == http.StatusUnauthorized && strings.Contains(r.Header.Get("Via"), "muster-agent"):
		return &failure{code: exitError, text: refusal.Text, hint: "specify --user with the correct password; a client certificate does not authenticate a user through an agent"}
	case r.StatusCode == http.StatusUnauthorized:
		return &failure{code: exitError, text: refusal.Text, hint: "specify --user with the correct password, or a client certificate with --cert and --key"}
	case r.StatusCode == http.StatusBadRequest:
		return &failure{code: exitArgs, text: refusal.Text, cause: refusal}
	}
	return &failure{code: exitError, text: refusal.Text, cause: refusal}
}

// authorize adds the user's token or password to q.
func (in *inspector) authorize(q *http.Request) {
	if in.g.token != "" {
		q.Header.Set("Authorization", in.g.token)
	} else if in.cfg.Username != "" {
		q.SetBasicAuth(in.cfg.Username, in.cfg.Password)
	}
}
